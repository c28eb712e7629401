//! Calls, other messages and monitors.

mod calls;
mod methods;
mod overload;
mod slow_links;
