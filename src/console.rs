//! The files of the web console, which are embedded in the binary.

use corelog_service::ConsoleFiles;

macro_rules! embedded {
    ($($path:literal,)*) => {
        &[$(($path, include_bytes!(concat!("../console/", $path))),)*]
    };
}

const FILES: &[(&str, &[u8])] = embedded![
    "icon.svg",
    "index.html",
    "style.css",
    "src/api.js",
    "src/changes.js",
    "src/chart.js",
    "src/components.js",
    "src/format.js",
    "src/line_endings.js",
    "src/main.js",
    "src/paging.js",
    "src/permissions.js",
    "src/schemas.js",
    "src/schemas/avro.js",
    "src/schemas/limits.js",
    "src/schemas/protobuf.js",
    "src/state.js",
    "src/units.js",
    "src/views/acls.js",
    "src/views/attention.js",
    "src/views/cluster.js",
    "src/views/cluster_map.js",
    "src/views/dead_letters.js",
    "src/views/filter.js",
    "src/views/group.js",
    "src/views/groups.js",
    "src/views/login.js",
    "src/views/message.js",
    "src/views/messages.js",
    "src/views/overview.js",
    "src/views/paused_keys.js",
    "src/views/publish.js",
    "src/views/reference.js",
    "src/views/reset.js",
    "src/views/search.js",
    "src/views/settings.js",
    "src/views/tenants.js",
    "src/views/topic.js",
    "src/views/topics.js",
    "src/views/trace.js",
    "src/views/users.js",
    "vendor/avro.js",
    "vendor/hooks.js",
    "vendor/htm.js",
    "vendor/licenses.txt",
    "vendor/preact.js",
    "vendor/protobuf.js",
    "vendor/uplot.css",
    "vendor/uplot.js",
];

/// Returns the files for a broker to serve.
pub fn files() -> ConsoleFiles {
    ConsoleFiles::new(FILES)
}
