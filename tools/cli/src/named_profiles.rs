//! Profiles that are saved under a name, as `NAME.toml` in `$XDG_CONFIG_HOME/corelog/profiles`. The file `current` in that
//! directory has the name of the one that applies by default.

use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::{env, fs};

use crate::failure::Failure;
use crate::secret::PrivateFile;

const CURRENT: &str = "current";

/// Checks a profile name. It has no dot or slash, which distinguishes it from a path.
pub fn parse_name(text: &str) -> Result<String, &'static str> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if text.is_empty() || !text.bytes().all(is_allowed) {
        return Err("expected letters, digits, - and _");
    }
    Ok(text.to_owned())
}

fn directory() -> Result<PathBuf, Failure> {
    let variable = |name| Some(PathBuf::from(env::var_os(name)?)).filter(|path| path.is_absolute());
    let base = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
    let base = base.ok_or_else(|| Failure::usage("named profiles need HOME or XDG_CONFIG_HOME"))?;
    Ok(base.join("corelog/profiles"))
}

fn file_of(name: &str) -> Result<PathBuf, Failure> {
    Ok(directory()?.join(format!("{name}.toml")))
}

fn existing_file_of(name: &str) -> Result<PathBuf, Failure> {
    let file = file_of(name)?;
    if !file.is_file() {
        return Err(Failure::usage(format!(
            "profile {name} does not exist; `corelog profile list` shows the profiles"
        )));
    }
    Ok(file)
}

/// The file of the profile if `selection` is a name, and otherwise `selection` itself.
pub fn locate(selection: &Path) -> PathBuf {
    let name = selection.to_str().and_then(|text| parse_name(text).ok());
    let file = name.and_then(|name| file_of(&name).ok());
    file.unwrap_or_else(|| selection.to_owned())
}

/// The name of the current profile, if there is one.
pub fn current() -> Result<Option<String>, Failure> {
    let Ok(path) = directory().map(|directory| directory.join(CURRENT)) else {
        return Ok(None);
    };
    // A service may have the home directory of another user, or one that is not a directory.
    if !path.exists() {
        return Ok(None);
    }
    let text =
        corelog_text::read_file(&path).map_err(|error| Failure::io(path.display(), &error))?;
    Ok(Some(text.trim().to_owned()))
}

/// Makes the profile the current one. With `None`, there is none afterwards.
pub fn set_current(name: Option<&str>) -> Result<(), Failure> {
    let path = directory()?.join(CURRENT);
    let Some(name) = name else {
        return remove(&path);
    };
    existing_file_of(name)?;
    PrivateFile::stage(&path, &format!("{name}\n"))?.commit()
}

/// The names of all profiles, in order.
pub fn names() -> Result<Vec<String>, Failure> {
    let directory = directory()?;
    let entries = match fs::read_dir(&directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(Failure::io(directory.display(), &error)),
    };
    let mut names = Vec::from_iter(entries.filter_map(|entry| {
        let file_name = entry.ok()?.file_name();
        parse_name(file_name.to_str()?.strip_suffix(".toml")?).ok()
    }));
    names.sort();
    Ok(names)
}

/// Creates the directory, and returns the file for a new profile.
pub(crate) fn new_file(name: &str) -> Result<PathBuf, Failure> {
    let file = file_of(name)?;
    if file.exists() {
        return Err(Failure::usage(format!(
            "profile {name} already exists; edit {}, or run `corelog profile delete {name}` first",
            file.display()
        )));
    }
    let directory = directory()?;
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&directory)
        .map_err(|error| Failure::io(directory.display(), &error))?;
    Ok(file)
}

/// Deletes a profile. If it is the current one, there is none afterwards.
pub fn delete(name: &str) -> Result<(), Failure> {
    let file = existing_file_of(name)?;
    if current()?.as_deref() == Some(name) {
        set_current(None)?;
    }
    remove(&file)
}

fn remove(path: &Path) -> Result<(), Failure> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Failure::io(
            format!("failed to remove {}", path.display()),
            &error,
        )),
        _ => Ok(()),
    }
}
