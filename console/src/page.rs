//! The files of the web page, which are embedded in the program.

pub(crate) const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

pub(crate) const INDEX: &str = include_str!("../page/index.html");

/// The path, the content type and the content of each file. They are served without a token.
pub(crate) const FILES: &[(&str, &str, &str)] = &[
    ("/index.html", HTML, INDEX),
    ("/page/icon.svg", "image/svg+xml", include_str!("../page/icon.svg")),
    ("/page/style.css", "text/css; charset=utf-8", include_str!("../page/style.css")),
    ("/page/address.js", SCRIPT, include_str!("../page/address.js")),
    ("/page/alerts.js", SCRIPT, include_str!("../page/alerts.js")),
    ("/page/api.js", SCRIPT, include_str!("../page/api.js")),
    ("/page/attention.js", SCRIPT, include_str!("../page/attention.js")),
    ("/page/bars.js", SCRIPT, include_str!("../page/bars.js")),
    ("/page/child.js", SCRIPT, include_str!("../page/child.js")),
    ("/page/commands.js", SCRIPT, include_str!("../page/commands.js")),
    ("/page/dialogs.js", SCRIPT, include_str!("../page/dialogs.js")),
    ("/page/dots.js", SCRIPT, include_str!("../page/dots.js")),
    ("/page/entity.js", SCRIPT, include_str!("../page/entity.js")),
    ("/page/events.js", SCRIPT, include_str!("../page/events.js")),
    ("/page/format.js", SCRIPT, include_str!("../page/format.js")),
    ("/page/history.js", SCRIPT, include_str!("../page/history.js")),
    ("/page/kinds.js", SCRIPT, include_str!("../page/kinds.js")),
    ("/page/labels.js", SCRIPT, include_str!("../page/labels.js")),
    ("/page/list.js", SCRIPT, include_str!("../page/list.js")),
    ("/page/lists.js", SCRIPT, include_str!("../page/lists.js")),
    ("/page/main.js", SCRIPT, include_str!("../page/main.js")),
    ("/page/panel.js", SCRIPT, include_str!("../page/panel.js")),
    ("/page/parts.js", SCRIPT, include_str!("../page/parts.js")),
    ("/page/repairs.js", SCRIPT, include_str!("../page/repairs.js")),
    ("/page/results.js", SCRIPT, include_str!("../page/results.js")),
    ("/page/ring.js", SCRIPT, include_str!("../page/ring.js")),
    ("/page/run.js", SCRIPT, include_str!("../page/run.js")),
    ("/page/sheet.js", SCRIPT, include_str!("../page/sheet.js")),
    ("/page/state.js", SCRIPT, include_str!("../page/state.js")),
    ("/page/vendor/lit-html.js", SCRIPT, include_str!("../page/vendor/lit-html.js")),
];
