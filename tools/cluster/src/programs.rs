//! How `corelog` and `corelog-bench` find each other.

use std::env;
use std::path::{self, Path, PathBuf};

use corelog_tools::Error;
use rustix::fs::{Access, access};

/// The environment variable in which `corelog` passes its own path to `corelog-bench`.
pub const CORELOG_VARIABLE: &str = "CORELOG_BIN";

/// The absolute path of the executable `name`, in the directory of this process's executable or else in `PATH`.
pub fn find_program(name: &str) -> Option<PathBuf> {
    let beside = env::current_exe().map(|own| own.with_file_name(name));
    let search_path = env::var_os("PATH");
    let directories = search_path.iter().flat_map(env::split_paths);
    let in_path = directories.map(|directory| directory.join(name));
    let mut candidates = beside.into_iter().chain(in_path);
    path::absolute(candidates.find(|path| is_executable(path))?).ok()
}

fn is_executable(path: &Path) -> bool {
    path.is_file() && access(path, Access::EXEC_OK).is_ok()
}

/// The absolute path of the `corelog` that started this process, or else the result of [`find_program`].
///
/// # Errors
/// If there is none.
pub fn find_corelog() -> Result<PathBuf, Error> {
    // An empty value counts as unset, because it has no absolute form.
    let given = env::var_os(CORELOG_VARIABLE).and_then(|given| path::absolute(given).ok());
    given.or_else(|| find_program("corelog")).ok_or_else(|| {
        Error::new(format!(
            "corelog was not found beside this program or in PATH; build it with `cargo build --release`, or set \
             {CORELOG_VARIABLE} to its path"
        ))
    })
}
