//! Reads a passphrase or password from a file, the environment or the terminal. It is never an argument, because other
//! processes can read those.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use auth::SecretText;
use clap::Args;
use runtime::{Files, blocking};
use rustix::fs::{Mode, OFlags};
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use zeroize::Zeroizing;

use crate::ui::streams;
use crate::{CliError, Result};

const PASSPHRASE: Secret = Secret { noun: "passphrase", option: "--passphrase-file", variable: "HOLDFAST_PASSPHRASE" };
const NEW_PASSPHRASE: Secret =
    Secret { noun: "passphrase", option: "--new-passphrase-file", variable: "HOLDFAST_NEW_PASSPHRASE" };
const SMTP_PASSWORD: Secret =
    Secret { noun: "password", option: "--smtp-password-file", variable: "HOLDFAST_SMTP_PASSWORD" };
const DOMAIN_PASSWORD: Secret =
    Secret { noun: "password", option: "--password-file", variable: "HOLDFAST_SMB_PASSWORD" };
const ACCOUNT_PASSWORD: Secret = Secret { noun: "password", option: "--password-file", variable: "HOLDFAST_PASSWORD" };
/// Anything longer is probably the wrong file.
const LENGTH_MAX: usize = 4096;

/// What messages call a secret, and the option and environment variable that supply it without a prompt.
#[derive(Clone, Copy)]
struct Secret {
    noun: &'static str,
    option: &'static str,
    variable: &'static str,
}

impl Secret {
    fn error(self, reason: &'static str) -> CliError {
        CliError::Passphrase { what: format!("the {}", self.noun), reason }
    }
}

/// The `--passphrase-file` option.
#[derive(Clone, Debug, Default, Args)]
pub struct PassphraseSource {
    /// Read the passphrase from the first line of this file [default: $HOLDFAST_PASSPHRASE, or a prompt]
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// What has already been read.
    #[arg(skip)]
    known: Option<SecretText>,
}

/// How to prompt for a passphrase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prompt {
    /// Prompt once, for an existing passphrase.
    Once,
    /// Prompt twice, for a new passphrase: a typo would make the repository unreadable.
    Confirm,
}

impl From<PathBuf> for PassphraseSource {
    fn from(file: PathBuf) -> Self {
        Self { passphrase_file: Some(file), known: None }
    }
}

impl PassphraseSource {
    /// Reads the passphrase. Fails if it is empty.
    pub async fn read(&self, prompt: Prompt) -> Result<Zeroizing<String>> {
        if let Some(known) = &self.known {
            return Ok(Zeroizing::new(known.expose().to_owned()));
        }
        read(self.passphrase_file.as_deref(), PASSPHRASE, "Passphrase: ", prompt).await
    }

    /// Reads the passphrase now, and returns a source that yields it without prompting again.
    pub async fn remembered(&self, prompt: Prompt) -> Result<Self> {
        let passphrase = self.read(prompt).await?;
        Ok(Self { passphrase_file: None, known: Some(SecretText::new(passphrase.as_str().to_owned())) })
    }
}

/// Reads a passphrase to add to a repository. Fails if it is empty.
pub async fn read_new(file: Option<&Path>) -> Result<Zeroizing<String>> {
    read(file, NEW_PASSPHRASE, "New passphrase: ", Prompt::Confirm).await
}

/// Reads the password of a mail server's user.
pub async fn read_smtp_password(file: Option<&Path>) -> Result<Zeroizing<String>> {
    read(file, SMTP_PASSWORD, "SMTP password: ", Prompt::Once).await
}

/// Reads the password of a domain's administrator.
pub async fn read_domain_password(file: Option<&Path>) -> Result<Zeroizing<String>> {
    read(file, DOMAIN_PASSWORD, "Password: ", Prompt::Once).await
}

/// Returns whether the environment has a new password for an account.
pub fn has_account_password() -> bool {
    std::env::var_os(ACCOUNT_PASSWORD.variable).is_some()
}

/// Reads a new password for an account.
pub async fn read_account_password(file: Option<&Path>) -> Result<Zeroizing<String>> {
    read(file, ACCOUNT_PASSWORD, "Password: ", Prompt::Confirm).await
}

async fn read(file: Option<&Path>, secret: Secret, label: &str, prompt: Prompt) -> Result<Zeroizing<String>> {
    let found = match (file, std::env::var(secret.variable)) {
        (Some(file), _) => from_file(file)?,
        (None, Ok(value)) => Zeroizing::new(value),
        (None, Err(_)) => from_terminal(open_terminal(), secret, label, prompt).await?,
    };
    if found.is_empty() { Err(secret.error("it is empty")) } else { Ok(found) }
}

/// Reads a secret from the first line of a file.
pub fn from_file(file: &Path) -> Result<Zeroizing<String>> {
    let bytes = Zeroizing::new(Files::real().read(file)?);
    let error = |reason| CliError::Passphrase { what: format!("the secret in {}", file.display()), reason };
    if bytes.len() > LENGTH_MAX {
        return Err(error("the file is too long"));
    }
    let text = std::str::from_utf8(&bytes).map_err(|_| error("the file is not valid UTF-8"))?;
    Ok(first_line(text))
}

fn first_line(text: &str) -> Zeroizing<String> {
    Zeroizing::new(text.lines().next().unwrap_or_default().to_owned())
}

fn open_terminal() -> Option<File> {
    if streams::simulated().is_some() {
        return None;
    }
    rustix::fs::open("/dev/tty", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty()).ok().map(File::from)
}

async fn from_terminal(
    terminal: Option<File>,
    secret: Secret,
    label: &str,
    prompt: Prompt,
) -> Result<Zeroizing<String>> {
    let Secret { noun, option, variable } = secret;
    let terminal = Arc::new(terminal.ok_or(CliError::NoTerminal { noun, option, variable })?);
    let failed = |_: io::Error| secret.error("terminal I/O failed");
    let first = read_hidden(&terminal, label).await.map_err(failed)?;
    let again = format!("Confirm {noun}: ");
    if prompt == Prompt::Confirm && *read_hidden(&terminal, &again).await.map_err(failed)? != *first {
        return Err(secret.error("the two entries do not match"));
    }
    Ok(first)
}

/// Prompts with echo disabled. The line is read on a blocking thread, so that a signal can cancel the prompt.
async fn read_hidden(terminal: &Arc<File>, label: &str) -> io::Result<Zeroizing<String>> {
    let guard = EchoGuard::new(terminal)?;
    terminal.as_ref().write_all(label.as_bytes())?;
    let reading = Arc::clone(terminal);
    let line = blocking(move || {
        let mut line = Zeroizing::new(String::new());
        let read = BufReader::new(reading.as_ref().take(LENGTH_MAX as u64)).read_line(&mut line);
        read.map(|_| line)
    });
    let line = line.await?;
    drop(guard);
    Ok(first_line(&line))
}

/// Disables terminal echo until dropped, so that echo is restored even if the prompt is cancelled.
struct EchoGuard {
    terminal: Arc<File>,
    original: Termios,
}

impl EchoGuard {
    fn new(terminal: &Arc<File>) -> io::Result<Self> {
        let original = tcgetattr(terminal.as_ref())?;
        let mut hidden = original.clone();
        hidden.local_modes.remove(LocalModes::ECHO);
        // Disable echo before the prompt appears, so that no input is ever displayed.
        tcsetattr(terminal.as_ref(), OptionalActions::Flush, &hidden)?;
        Ok(Self { terminal: Arc::clone(terminal), original })
    }
}

impl Drop for EchoGuard {
    fn drop(&mut self) {
        // Errors mean that the terminal is gone. The user's newline was not echoed, so print one.
        let _ = tcsetattr(self.terminal.as_ref(), OptionalActions::Now, &self.original);
        let _ = self.terminal.as_ref().write_all(b"\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read(content: &[u8]) -> Result<Zeroizing<String>> {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("passphrase");
        Files::real().write_atomic(&file, content, 0o600).unwrap();
        PassphraseSource::from(file).read(Prompt::Once).await
    }

    #[tokio::test]
    async fn file_yields_its_first_line() {
        assert_eq!(*read(b"correct horse\nbattery\n").await.unwrap(), "correct horse");
        assert_eq!(*read(b" spaces count ").await.unwrap(), " spaces count ");
    }

    #[tokio::test]
    async fn without_a_terminal_the_advice_is_for_the_secret_that_is_missing() {
        let error = from_terminal(None, SMTP_PASSWORD, "", Prompt::Once).await.unwrap_err().to_string();
        assert!(error.starts_with("cannot read the password: "), "{error}");
        assert!(error.ends_with("use --smtp-password-file or $HOLDFAST_SMTP_PASSWORD"), "{error}");
    }

    #[tokio::test]
    async fn unusable_file_is_named() {
        let error = read(b"\xff").await.unwrap_err().to_string();
        assert!(error.ends_with("/passphrase: the file is not valid UTF-8"), "{error}");
    }

    #[tokio::test]
    async fn empty_long_or_binary_file_is_rejected() {
        for content in [&b""[..], b"\nsecond", &[b'a'; 5000], b"\xff\xfe"] {
            assert!(matches!(read(content).await, Err(CliError::Passphrase { .. })));
        }
    }
}
