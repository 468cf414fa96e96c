//! Generated secrets and their files.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use corelog_tools::Error;

/// Returns `BYTES` random bytes in hexadecimal. `purpose` completes "failed to generate".
pub fn random_hex<const BYTES: usize>(purpose: &str) -> Result<String, Error> {
    let mut bytes = [0; BYTES];
    getrandom::fill(&mut bytes)
        .map_err(|error| Error::new(format!("failed to generate {purpose}: {error}")))?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Returns a password of 128 random bits.
pub fn random_password() -> Result<String, Error> {
    random_hex::<16>("a password")
}

/// Durably writes a new file that only its owner can access.
pub fn write_private(path: &Path, text: &str) -> Result<(), Error> {
    let write = || {
        let mut options = File::options();
        let mut file = options
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    };
    write().map_err(|error| Error::io(format!("failed to write {}", path.display()), &error))
}
