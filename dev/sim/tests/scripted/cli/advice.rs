//! Every command, option and guide that a message advises exists.

use std::fs;
use std::path::{Path, PathBuf};

use types::problem::{Action, Means, Remedy, Span};

/// The sources, besides those of the CLI and the console, whose strings may advise a command. Only a shell or a log shows them.
const SHELL_ONLY: [&str; 13] = [
    "client/vfs/src/file/lock.rs",
    "programs/node/src/error.rs",
    "programs/node/src/lifecycle/first_start.rs",
    "programs/node/src/lifecycle/force.rs",
    "programs/node/src/lifecycle/import_disks/disks.rs",
    "programs/node/src/lifecycle/import_disks/mod.rs",
    "programs/node/src/lifecycle/repair.rs",
    "storage/blockstore/src/volumes/claim.rs",
    "storage/cluster/src/format_level/conversion.rs",
    "storage/cluster/src/maintenance/consistency/mod.rs",
    "storage/cluster/src/net/processes.rs",
    "storage/consensus/src/error.rs",
    "storage/consensus/src/member/rollback.rs",
];

fn checkout() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns a valid value for a parameter of an action, or for a word in capitals that an administrator replaces.
fn sample(name: &str) -> &'static str {
    match name.to_ascii_lowercase().as_str() {
        "job" => "prune-3",
        "time" => "2027-01-04T21:00:00Z",
        "class" => "ssd",
        "bytes" | "size" => "1GiB",
        "path" | "former" | "disk" => "/a",
        "url" => "s3://bucket/prefix",
        "address" | "ip" => "192.0.2.1",
        "networks" => "192.0.2.0/24",
        "entry" => "user:ada=read",
        "code" => "changes_lost",
        "role" => "admin",
        "scheme" => "4+2",
        "count" | "inodes" | "level" | "backup" | "number" | "amount" => "3",
        _ => "sample",
    }
}

fn sample_remedy(action: Action) -> Remedy {
    let definition = action.definition();
    let arguments = definition.parameters.iter().map(|parameter| Span::new(parameter.kind, sample(parameter.name)));
    Remedy { action: definition.name.to_owned(), arguments: arguments.collect() }
}

fn program(name: &str) -> clap::Command {
    let mut command = if name == "holdfastd" { node::command() } else { cli::command() };
    command.build();
    command
}

/// Parses a whole command line.
fn parse(programs: &mut [clap::Command; 2], line: &str) -> Result<(), String> {
    let is_placeholder = |word: &str| word.bytes().all(|byte| byte.is_ascii_uppercase());
    let words = line.split(' ').map(|word| if is_placeholder(word) { sample(word) } else { word.trim_matches('\'') });
    let mut words = Vec::from_iter(words);
    let is_daemon = words[0] == "holdfastd";
    // An option of the daemon is added to the arguments with which the node usually starts.
    if is_daemon && !words.contains(&"--config") && !words.contains(&"--data-dir") {
        words.extend(["--config", "node.toml"]);
    }
    programs[usize::from(is_daemon)].try_get_matches_from_mut(words).map(drop).map_err(|error| error.to_string())
}

/// Checks that the subcommands and options of a command exist. It may lack arguments, and contain the placeholders of `format!`.
fn check_words(programs: &[clap::Command; 2], line: &str) -> Result<(), String> {
    let mut words = line.split_whitespace().peekable();
    let mut command = &programs[usize::from(words.next() == Some("holdfastd"))];
    while let Some(word) = words.next() {
        if let Some(long) = word.strip_prefix("--").filter(|long| !long.contains('{')) {
            let long = long.split('=').next().unwrap_or_default();
            let option = command.get_arguments().find(|argument| argument.get_long() == Some(long));
            let option = option.ok_or_else(|| format!("there is no option --{long}"))?;
            words.next_if(|next| option.get_action().takes_values() && !next.starts_with("--"));
        } else if command.has_subcommands() && word.contains(['{', '…']) {
            break;
        } else if command.has_subcommands() && !word.starts_with('-') {
            command = command.find_subcommand(word).ok_or_else(|| format!("there is no subcommand {word}"))?;
        }
    }
    Ok(())
}

fn check_guide(guide: &str) -> Result<(), String> {
    let (page, anchor) = guide.split_once('#').map_or((guide, None), |(page, anchor)| (page, Some(anchor)));
    let text = fs::read_to_string(checkout().join("docs").join(page)).map_err(|error| error.to_string())?;
    let anchor_of = |heading: &str| {
        let words = heading.trim_start_matches('#').trim().to_lowercase();
        words.replace(|letter: char| !letter.is_alphanumeric() && !" -_".contains(letter), "").replace(' ', "-")
    };
    let mut anchors = text.lines().filter(|line| line.starts_with('#')).map(anchor_of);
    if anchor.is_none_or(|anchor| anchors.any(|found| found == anchor)) {
        Ok(())
    } else {
        Err("no such heading".to_owned())
    }
}

#[test]
fn every_action_has_a_command_that_parses_or_an_option_and_a_guide_that_exist() {
    let mut programs = ["holdfast", "holdfastd"].map(program);
    let mut faults = Vec::new();
    for &action in Action::ALL {
        let (definition, remedy) = (action.definition(), sample_remedy(action));
        let means = match definition.means {
            Means::Command(_) => parse(&mut programs, &remedy.command().unwrap()),
            Means::Option { subcommand, .. } => {
                check_words(&programs, &format!("holdfast {subcommand} {}", remedy.option().unwrap()))
            }
            Means::Manual => Ok(()),
        };
        let checked = means.and(definition.guide.map_or(Ok(()), check_guide));
        faults.extend(checked.err().map(|fault| format!("{}: {fault}", definition.name)));
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// Adds the sources below a directory that are not tests.
fn add_sources(directory: &Path, sources: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.file_stem().is_some_and(|stem| stem == "tests" || stem == "benches") {
            continue;
        }
        if path.is_dir() {
            add_sources(&path, sources);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            sources.push(path);
        }
    }
}

/// Returns the commands that the code of a source quotes in backticks, which outside comments occur only in strings.
fn quoted_commands(source: &str) -> Vec<String> {
    let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let code = Vec::from_iter(product.lines().map(str::trim).filter(|line| !line.starts_with("//")));
    let code = code.join("\n").replace("\\\n", "");
    let starts = code.match_indices("`holdfast").map(|(position, _)| position + 1);
    let commands = starts.filter_map(|start| code.get(start..)?.split_once('`')).map(|(command, _)| command);
    commands
        .filter(|command| command.starts_with("holdfast ") || command.starts_with("holdfastd "))
        .map(str::to_owned)
        .collect()
}

#[test]
fn commands_in_messages_exist_and_only_a_shell_or_a_log_shows_them() {
    let programs = ["holdfast", "holdfastd"].map(program);
    let crates = checkout().join("crates");
    let mut sources = Vec::new();
    add_sources(&crates, &mut sources);
    let mut faults = Vec::new();
    let mut count = 0;
    for path in sources {
        let name = path.strip_prefix(&crates).unwrap().to_str().unwrap();
        let may_advise =
            name.starts_with("programs/cli/") || name.starts_with("management/console/") || SHELL_ONLY.contains(&name);
        for command in quoted_commands(&fs::read_to_string(&path).unwrap()) {
            count += 1;
            let checked = if may_advise { check_words(&programs, &command) } else { Err("use a remedy".to_owned()) };
            faults.extend(checked.err().map(|fault| format!("{name}: `{command}`: {fault}")));
        }
    }
    assert!(count > 20, "only {count} commands were found");
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
