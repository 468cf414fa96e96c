//! The advice that a core and a starting broker give when acknowledged data is missing.

use std::path::Path;

use corelog_engine::shell::ShellCommand;

/// The sentence that ends every report of lost data.
pub fn remedy(root: &Path) -> String {
    format!(
        "If no other broker has the data, restore the file, or stop the broker and accept the loss with `{}`",
        ShellCommand::new("log accept-loss").option("data-dir", root.display())
    )
}
