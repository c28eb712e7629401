//! Calls, other messages and monitors.

mod calls;
mod handles;
mod methods;
mod one_way;
mod overload;
mod slow_links;
