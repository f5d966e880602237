//! The typed confirmation of commands that discard data or fence a cluster.
//!
//! Such commands are printed as remedies, and so get pasted. A command with an option like `--accept-loss` needs no question,
//! because it says what it does.

use std::io::{self, BufRead, IsTerminal as _, Write};

use clap::Args;
use runtime::blocking;

use super::streams;
use crate::{CliError, Result};

/// The word that the console asks for too.
const WORD: &str = "confirm";

/// The option that skips the question.
#[derive(Clone, Copy, Debug, Args)]
pub struct Confirmation {
    /// Do not ask for a confirmation; without a terminal, the command never asks
    #[arg(long)]
    yes: bool,
}

impl Confirmation {
    /// Tells the person at a terminal what the command does, and lets it go on only if they type the word.
    pub async fn require(self, consequence: String) -> Result<()> {
        if self.yes || !is_attended() {
            return Ok(());
        }
        let answer = blocking(move || ask(&consequence, io::stdin().lock(), io::stderr())).await;
        if answer.unwrap_or(false) { Ok(()) } else { Err(CliError::usage("not confirmed; nothing has changed")) }
    }
}

/// Returns whether a person can read a question and answer it.
pub fn is_attended() -> bool {
    streams::simulated().is_none() && io::stdin().is_terminal() && io::stderr().is_terminal()
}

fn ask(consequence: &str, mut input: impl BufRead, mut output: impl Write) -> io::Result<bool> {
    write!(output, "{consequence}\nType \"{WORD}\" to go on: ")?;
    let mut answer = String::new();
    input.read_line(&mut answer)?;
    Ok(answer.trim() == WORD)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_word_confirms() {
        for (answer, expected) in [("confirm\n", true), ("y\n", false), ("\n", false), ("", false)] {
            let mut question = Vec::new();
            assert_eq!(ask("This discards files.", answer.as_bytes(), &mut question).unwrap(), expected, "{answer:?}");
            assert!(question.starts_with(b"This discards files.\n"));
        }
    }
}
