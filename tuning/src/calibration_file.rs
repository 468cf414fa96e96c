//! Reads and writes the output file of `tune calibrate`.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use crate::calibration::{CALIBRATION_FORMAT, Calibration};

/// A calibration and the file that it was read from.
#[derive(Clone, Debug)]
pub struct CalibrationFile {
    /// The validated calibration.
    pub calibration: Calibration,
    /// The text of the file.
    pub text: String,
}

/// Reads a calibration.
///
/// # Errors
/// Fails if the file is unreadable, invalid, in an unsupported format, or has no measurements. The
/// message names the file.
pub fn read(file: &Path) -> Result<CalibrationFile, String> {
    let loaded = read_partial(file)?;
    if loaded.calibration.cells.is_empty() {
        return Err(format!(
            "{} contains no measurements yet; resume with `corelog tune calibrate`",
            file.display()
        ));
    }
    Ok(loaded)
}

/// Like [`read`], but accepts a calibration without measurements.
///
/// # Errors
/// Fails if the file is unreadable, invalid, or in an unsupported format.
pub fn read_partial(file: &Path) -> Result<CalibrationFile, String> {
    let file_error = |error: &dyn std::fmt::Display| format!("{}: {error}", file.display());
    let reader = File::open(file).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => {
            file_error(&"no such file; create it with `corelog tune calibrate`")
        }
        _ => file_error(&error),
    })?;
    let text = corelog_text::read(reader, corelog_text::FILE_BYTES_MAX);
    let text = text.map_err(|error| file_error(&error))?;
    let calibration = parse(&text).map_err(|error| file_error(&error))?;
    Ok(CalibrationFile { calibration, text })
}

/// Replaces the file atomically, so that a concurrent reader or a crash never exposes a partial
/// write.
///
/// # Errors
/// Fails if the calibration cannot be serialized or the file cannot be written.
pub fn write(file: &Path, calibration: &Calibration) -> Result<(), String> {
    let text = toml::to_string(calibration)
        .map_err(|error| format!("failed to serialize the calibration: {error}"))?;
    let mut temp_path = file.as_os_str().to_owned();
    temp_path.push(".new");
    let replace = || -> io::Result<()> {
        let mut temp_file = File::create(&temp_path)?;
        temp_file.write_all(text.as_bytes())?;
        temp_file.sync_all()?;
        fs::rename(&temp_path, file)
    };
    replace().map_err(|error| format!("{}: {error}", file.display()))
}

/// Parses and validates a calibration. Errors are a single line.
fn parse(text: &str) -> Result<Calibration, String> {
    /// The fields common to all format versions.
    #[derive(serde::Deserialize)]
    struct Header {
        format: Option<u32>,
    }
    let parse_error = |error: toml::de::Error| {
        format!(
            "invalid calibration file: {}",
            error.message().replace('\n', " ")
        )
    };
    let header: Header = toml::from_str(text).map_err(parse_error)?;
    let calibration: Calibration = match header.format {
        Some(CALIBRATION_FORMAT) => toml::from_str(text).map_err(parse_error)?,
        Some(other) => {
            return Err(format!(
                "unsupported calibration format {other}; this version reads format {CALIBRATION_FORMAT}"
            ));
        }
        None => {
            return Err(
                "not a calibration file; create one with `corelog tune calibrate`".to_owned(),
            );
        }
    };
    calibration.validate()?;
    Ok(calibration)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use crate::calibration::{
        Brokers, Cell, Interval, Machine, Run, ServeSettings, Trial, Utilization, Workload,
    };

    use super::*;

    fn calibration() -> Calibration {
        let run = Run {
            repetition: 1,
            scheduled_records_per_s: 1_000.0,
            records_per_s: 998.5,
            utilization: Utilization {
                cores: 0.25,
                ..Utilization::default()
            },
            ..Run::default()
        };
        Calibration {
            format: CALIBRATION_FORMAT,
            created_at: String::from("2026-12-19T08:30:00Z"),
            corelog_version: String::from("0.1.0"),
            target_ack_p99_us: 50_000,
            machine: Machine::default(),
            brokers: Brokers {
                count: 1,
                cores: 1,
                durability: String::from("one disk"),
                cluster_id: None,
            },
            serve: ServeSettings {
                write_coalesce_bytes: Some(65_536),
                trials: vec![Trial {
                    setting: String::from("write_coalesce_bytes"),
                    value: 65_536,
                    runs: vec![run; 2],
                }],
                ..ServeSettings::default()
            },
            cells: vec![Cell {
                workload: Workload {
                    record_bytes: 100,
                    batch_bytes: 16_000,
                    producers: 4,
                    keys: 0,
                    partitions: 1,
                },
                records_per_s: Interval {
                    median: 1_000.0,
                    low: 950.0,
                    high: 1_050.0,
                },
                ack_p50_us: 1_000,
                ack_p99_us: 2_000,
                broker_cpu_s_per_gb: 1.5,
                limited_by: String::from("disk"),
                runs: vec![run; 3],
            }],
        }
    }

    #[test]
    fn calibration_file_round_trips() {
        let directory =
            std::env::temp_dir().join(format!("calibration-file-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        let file = directory.join("calibration.toml");
        let mut calibration = calibration();
        write(&file, &calibration).unwrap();
        assert_eq!(read(&file).unwrap().calibration, calibration);
        calibration.cells.clear();
        write(&file, &calibration).unwrap();
        assert_eq!(read_partial(&file).unwrap().calibration, calibration);
        let error = read(&file).unwrap_err();
        assert!(error.contains("tune calibrate"), "{error}");
        assert_eq!(
            fs::read_dir(&directory).unwrap().count(),
            1,
            "the temporary file was left behind"
        );
        fs::remove_dir_all(&directory).unwrap();
    }

    #[test]
    fn rejects_newer_format_and_invalid_values() {
        let mut calibration = calibration();
        calibration.cells[0].records_per_s.low = 0.0;
        let text = toml::to_string(&calibration).unwrap();
        assert!(
            parse(&text)
                .unwrap_err()
                .contains("cell 1 contains invalid values: records_per_s.low is 0")
        );
        let newer = text.replace("format = 1", "format = 9");
        assert!(parse(&newer).unwrap_err().contains("format 9"));
        assert!(parse("x = 1").unwrap_err().contains("tune calibrate"));
    }
}
