//! The files of a local cluster: each broker's data directory and log file, the cluster secret, and
//! the port assignment.

use std::io;
use std::path::{Path, PathBuf};

use corelog_tools::Error;

use crate::secret::{random_hex, write_private};

const PORTS_FILE: &str = "zones.json";
const SECRET_FILE: &str = "cluster-secret";

/// The directory of a cluster with one broker per zone, and what it held when it was inspected.
#[derive(Clone, Debug)]
pub struct ClusterDirectory {
    path: PathBuf,
    /// Whether each broker has an initialized data directory.
    has_data: Vec<bool>,
}

impl ClusterDirectory {
    /// Describes a directory in which none of `count` brokers has run.
    pub fn empty(path: &Path, count: u16) -> Self {
        Self {
            path: path.to_owned(),
            has_data: vec![false; usize::from(count)],
        }
    }

    /// Inspects the data directories of `count` brokers. `has_data` knows their format: it returns
    /// whether one is initialized, and fails if a broker could not open it.
    ///
    /// # Errors
    /// If `has_data` fails. A start would then replace the saved ports of a
    /// cluster that may be running.
    pub fn inspect(
        path: &Path,
        count: u16,
        has_data: impl Fn(&Path) -> io::Result<bool>,
    ) -> Result<Self, Error> {
        let mut directory = Self::empty(path, count);
        for index in 0..usize::from(count) {
            directory.has_data[index] = has_data(&directory.data_directory(index))
                .map_err(|error| Error::io("failed to open the data directory", &error))?;
        }
        Ok(directory)
    }

    /// Whether a cluster was ever started in `path`.
    pub fn exists(path: &Path) -> bool {
        path.join(PORTS_FILE).exists()
    }

    /// Whether any broker has data.
    pub fn has_data(&self) -> bool {
        self.has_data.contains(&true)
    }

    /// An interrupted first start can leave files behind. Only data of a second broker proves that
    /// the cluster was bootstrapped.
    pub(crate) fn is_bootstrapped(&self) -> bool {
        self.has_data.iter().skip(1).any(|has_data| *has_data)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn broker_count(&self) -> u16 {
        self.has_data.len() as u16
    }

    /// The data directory of the broker at `index`.
    pub fn data_directory(&self, index: usize) -> PathBuf {
        if index >= self.has_data.len() {
            return self.path.join(format!("broker-{}", index + 1));
        }
        self.path.join(format!("zone-{}", zone_name(index)))
    }

    pub(crate) fn log_file(&self, index: usize) -> PathBuf {
        self.data_directory(index).with_extension("log")
    }

    pub(crate) fn ports_file(&self) -> PathBuf {
        self.path.join(PORTS_FILE)
    }

    /// Returns the path of the cluster secret, generating the secret on first start.
    pub(crate) fn ensure_secret(&self) -> Result<PathBuf, Error> {
        let path = self.path.join(SECRET_FILE);
        if !path.exists() {
            write_private(&path, &random_hex::<32>("the cluster secret")?)?;
        }
        Ok(path)
    }
}

/// The zone of the broker at `index`: `a`, `b` and so on.
pub fn zone_name(index: usize) -> String {
    char::from(b'a' + index as u8).to_string()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn secret_is_accessible_only_to_its_owner() {
        let path = std::env::temp_dir().join(format!("cluster-secret-{}", std::process::id()));
        fs::create_dir_all(&path).unwrap();
        let secret = ClusterDirectory::empty(&path, 3).ensure_secret().unwrap();
        let metadata = secret.metadata().unwrap();
        fs::remove_dir_all(path).unwrap();
        assert_eq!(metadata.permissions().mode() & 0o077, 0);
    }

    #[test]
    fn data_of_the_first_broker_does_not_prove_a_bootstrap() {
        let with_data_in = |zone: &str| {
            ClusterDirectory::inspect(Path::new("root"), 3, |path| Ok(path.ends_with(zone)))
                .unwrap()
        };
        assert!(!with_data_in("zone-d").has_data());
        assert!(with_data_in("zone-a").has_data() && !with_data_in("zone-a").is_bootstrapped());
        assert!(with_data_in("zone-c").is_bootstrapped());
    }
}
