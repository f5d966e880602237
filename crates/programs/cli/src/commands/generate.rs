//! `holdfast generate`: writes a shell completion script, or a manual page for every command.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::{Args, Command, CommandFactory};
use clap_complete::Shell;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};
use runtime::Files;
use serde_json::json;

use crate::{CliError, Invocation, Result};

const PAGE_MODE: u32 = 0o644;

/// Arguments of `generate`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// The shell to print a completion script for, or man
    #[arg(value_parser = ["bash", "elvish", "fish", "zsh", "man"])]
    kind: String,
    /// Directory to write the manual pages to; it is created if it is missing
    #[arg(required_if_eq("kind", "man"))]
    directory: Option<PathBuf>,
}

pub fn run(Arguments { kind, directory }: &Arguments, invocation: &mut Invocation) -> Result<()> {
    match (kind.parse::<Shell>(), directory) {
        (Ok(shell), None) => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut super::Arguments::command(), "holdfast", &mut script);
            invocation.output.bytes(&script)
        }
        (Err(_), Some(directory)) => manual(directory, invocation),
        _ => Err(CliError::usage("only manual pages are written to a directory")),
    }
}

fn manual(directory: &Path, invocation: &mut Invocation) -> Result<()> {
    let mut root = super::Arguments::command().disable_help_subcommand(true);
    // Gives the subcommands their full names and the global options.
    root.build();
    Files::real().create_dirs(directory)?;
    let pages = write_pages(&root, directory)?;
    invocation.output.summary(
        format_args!("wrote {pages} manual pages to {}", directory.display()),
        &json!({ "directory": directory.to_string_lossy(), "pages": pages }),
    )
}

/// Writes the pages of a command and its descendants, and returns their number.
fn write_pages(command: &Command, directory: &Path) -> Result<usize> {
    let name = command.get_display_name().unwrap_or_else(|| command.get_name());
    let path = directory.join(format!("{name}.1"));
    let mut page = Vec::new();
    render(command, name, &mut page).map_err(|source| CliError::local("render", &path, source))?;
    Files::real().write_atomic(&path, &page, PAGE_MODE)?;
    let mut visible = command.get_subcommands().filter(|child| !child.is_hide_set());
    visible.try_fold(1, |pages, child| Ok(pages + write_pages(child, directory)?))
}

fn render(command: &Command, name: &str, page: &mut dyn Write) -> io::Result<()> {
    let man = Man::new(command.clone())
        .title(name.to_uppercase())
        // An empty argument of `.TH` would shift the following ones.
        .date("\"\"")
        .source(concat!("Holdfast ", env!("CARGO_PKG_VERSION")))
        .manual("Holdfast Manual");
    man.render_title(page)?;
    man.render_name_section(page)?;
    synopsis(command).to_writer(page)?;
    man.render_description_section(page)?;
    man.render_options_section(page)?;
    if command.has_subcommands() {
        man.render_subcommands_section(page)?;
    }
    let help = command.get_after_long_help().or_else(|| command.get_after_help());
    preformatted_sections(&help.map(ToString::to_string).unwrap_or_default()).to_writer(page)
}

/// Uses the usage line of `--help`, because clap_mangen lists every option, and without its value.
fn synopsis(command: &Command) -> Roff {
    let usage = command.clone().render_usage().to_string();
    let mut roff = Roff::new();
    roff.control("SH", ["SYNOPSIS"]);
    for line in usage.trim_start_matches("Usage:").lines() {
        roff.text([roman(line.trim())]).control("br", []);
    }
    roff
}

/// Converts the text that follows the options in `--help`, which clap_mangen would reflow into one paragraph. A
/// capitalized line that ends with a colon, such as `Examples:`, starts a section.
fn preformatted_sections(help: &str) -> Roff {
    let mut roff = Roff::new();
    for line in help.lines() {
        match line.strip_suffix(':').filter(|heading| heading.starts_with(char::is_uppercase)) {
            Some(heading) => roff.control("SH", [heading.to_uppercase().as_str()]).control("nf", []),
            None => roff.text([roman(line)]),
        };
    }
    roff
}
