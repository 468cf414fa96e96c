//! Says which messages a command would delete or skip, and asks first.

use std::io::{self, IsTerminal, Write};

use clap::Args;

use crate::escape::escape;
use crate::failure::Failure;

/// The flag of the commands that can delete or skip messages.
#[derive(Args, Debug)]
pub struct Confirmation {
    /// Do not ask before messages are deleted or skipped. Without a terminal, that requires this flag.
    #[arg(short, long)]
    yes: bool,
}

impl Confirmation {
    /// Succeeds if `describe_loss` finds nothing that would be lost, or if the user agrees.
    pub fn ask(
        &self,
        describe_loss: impl FnOnce() -> Result<Option<String>, Failure>,
    ) -> Result<(), Failure> {
        if self.yes {
            return Ok(());
        }
        let Some(loss) = describe_loss()? else {
            return Ok(());
        };
        if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
            return Err(Failure::new(format!("{loss}; pass --yes to confirm")));
        }
        let mut answer = String::new();
        write!(io::stderr(), "{}\nContinue? [y/N] ", escape(&loss))
            .and_then(|()| io::stdin().read_line(&mut answer))
            .map_err(|error| Failure::io("failed to ask for a confirmation", &error))?;
        match answer.trim().to_lowercase().as_str() {
            "y" | "yes" => Ok(()),
            _ => Err(Failure::new("not confirmed, so nothing was changed")),
        }
    }
}
