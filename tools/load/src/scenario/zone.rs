//! Runs the operator's commands that stop and start a zone.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};

use corelog_tools::Error;
use rustix::process::{Pid, Signal, kill_process_group};

/// Shell commands for the outage of a zone.
#[derive(Clone, Debug, Default)]
pub struct ZoneCommands {
    /// Stops all brokers of one zone.
    pub stop: Option<String>,
    /// Starts them again.
    pub start: Option<String>,
}

/// The outage during one run.
pub struct Outage {
    commands: ZoneCommands,
    /// The process of a local cluster's last zone.
    local_pid: Option<u32>,
    stopping: Option<Child>,
}

impl Outage {
    pub fn new(commands: ZoneCommands, local_pid: Option<u32>) -> Self {
        Self {
            commands,
            local_pid,
            stopping: None,
        }
    }

    /// Starts the stop command once, without waiting for it.
    pub fn begin(&mut self) -> Result<(), Error> {
        if let Some(script) = &self.commands.stop
            && self.stopping.is_none()
        {
            let child = self.shell(script).process_group(0).spawn();
            self.stopping =
                Some(child.map_err(|error| Error::io("failed to run --stop-zone", &error))?);
        }
        Ok(())
    }

    pub fn has_begun(&self) -> bool {
        self.stopping.is_some()
    }

    /// Fails if the stop command has failed.
    pub fn check(&mut self) -> Result<(), Error> {
        let status = self
            .stopping
            .as_mut()
            .and_then(|child| child.try_wait().transpose());
        status.map_or(Ok(()), |status| check_status("--stop-zone", status))
    }

    /// Runs the start command, if the stop command was started.
    pub fn end(&mut self) -> Result<(), Error> {
        let Some(mut child) = self.stopping.take() else {
            return Ok(());
        };
        // A stop command that is still running could undo the start.
        if matches!(child.try_wait(), Ok(None)) {
            let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
            let _ = child.wait();
        }
        match &self.commands.start {
            Some(script) => check_status("--start-zone", self.shell(script).status()),
            None => Ok(()),
        }
    }

    fn shell(&self, script: &str) -> Command {
        let mut command = Command::new("sh");
        // Standard output is reserved for the result.
        command
            .args(["-c", script])
            .stdin(Stdio::null())
            .stdout(std::io::stderr());
        command.envs(self.local_pid.map(|pid| ("ZONE_PID", pid.to_string())));
        command
    }
}

fn check_status(flag: &str, status: std::io::Result<ExitStatus>) -> Result<(), Error> {
    match status {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(Error::new(format!(
            "the {flag} command failed ({status}); check the state of the zone"
        ))),
        Err(error) => Err(Error::io(format!("failed to run {flag}"), &error)),
    }
}
