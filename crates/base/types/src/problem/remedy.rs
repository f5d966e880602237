//! What an administrator can do about a problem.

use serde::{Deserialize, Serialize};

use super::{Action, Kind, Span, Text};
use crate::shell_word;

/// An action with its arguments. Each [`Action`] has a constructor here, such as [`Remedy::remove_node`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Remedy {
    /// The name of the action. It is kept as text, so that a remedy of another release passes through unchanged.
    pub action: String,
    /// One value for each of the action's parameters.
    pub arguments: Vec<Span>,
}

/// What an action does, and how it is done in a shell. In the templates, `{name}` stands for the argument of that name.
#[derive(Clone, Copy, Debug)]
pub struct Definition {
    /// The stable name, in snake case.
    pub name: &'static str,
    /// The parameters, in the order of a remedy's arguments.
    pub parameters: &'static [Parameter],
    /// A template of sentences that say what to do. They suit every interface, so they name no command, option or guide.
    pub description: &'static str,
    /// How it is done in a shell.
    pub means: Means,
    /// Whether the action gives up data or fences a cluster. Such a remedy is never the first, and needs a confirmation.
    pub is_destructive: bool,
    /// The page of the guides that says more, relative to `docs/`, with an optional anchor.
    pub guide: Option<&'static str>,
}

/// A parameter of an action.
#[derive(Clone, Copy, Debug)]
pub struct Parameter {
    /// The name by which templates refer to it.
    pub name: &'static str,
    /// What its argument is.
    pub kind: Kind,
}

/// How an action is done in a shell. A word in capitals, such as `FILE`, is a value that the administrator must supply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Means {
    /// A template of a command line.
    Command(&'static str),
    /// The refused command is repeated with an option. The console shows the error at the field of that name.
    Option {
        /// A subcommand of `holdfast` that has the option, such as `site add`.
        subcommand: &'static str,
        /// A template of the option, and of its value if it takes one.
        option: &'static str,
    },
    /// No command does it: it needs hands, another program, or time.
    Manual,
}

impl Remedy {
    /// Appends the remedies that `all` lacks, with the safe alternatives of the destructive ones, and moves those to the end.
    pub fn merge(all: &mut Vec<Self>, more: impl IntoIterator<Item = Self>) {
        for remedy in more.into_iter().flat_map(|remedy| remedy.safe_alternative().into_iter().chain([remedy])) {
            if !all.contains(&remedy) {
                all.push(remedy);
            }
        }
        Self::sort(all);
    }

    /// Moves the destructive remedies behind the others. Only the steps that must wait for a repair follow them.
    pub fn sort(remedies: &mut [Self]) {
        let is_last = |remedy: &Self| matches!(remedy.known_action(), Some(Action::DismissAlert | Action::RetryBackup));
        remedies.sort_by_key(|remedy| (is_last(remedy), remedy.is_destructive()));
    }

    /// Returns what is advised before a destructive remedy wherever that occurs. The alternatives of the other destructive
    /// remedies depend on the problem.
    fn safe_alternative(&self) -> Option<Self> {
        Some(match self.known_action()? {
            Action::AcceptOlderCopy => Self::complete_copy(),
            Action::DeleteBackup => Self::restore_before_deletion(),
            Action::DeleteSnapshot => Self::add_disk(),
            Action::DemoteAnyway => Self::reconnect_mounts(),
            Action::OverwriteFiles | Action::RollBackPath => Self::restore_elsewhere(),
            Action::RemoveDirectory => Self::move_directory_away(),
            Action::ReplaceDomain => Self::keep_former_domain(),
            Action::RestoreOverPath => Self::restore_beside(),
            _ => return None,
        })
    }

    /// Returns the action, unless only another release knows it.
    pub fn known_action(&self) -> Option<Action> {
        Action::ALL.iter().copied().find(|action| action.definition().name == self.action)
    }

    /// Returns the definition of the action, unless only another release knows it.
    pub fn definition(&self) -> Option<Definition> {
        self.known_action().map(Action::definition)
    }

    /// Returns the argument for the parameter of this name.
    pub fn argument(&self, name: &str) -> Option<&Span> {
        let position = self.definition()?.parameters.iter().position(|parameter| parameter.name == name)?;
        self.arguments.get(position)
    }

    /// Returns whether the action gives up data or fences a cluster.
    pub fn is_destructive(&self) -> bool {
        self.definition().is_some_and(|definition| definition.is_destructive)
    }

    /// Returns sentences that say what to do, without any command. They are empty for an unknown action.
    pub fn description(&self) -> Text {
        self.definition().map(|definition| self.fill(definition.description, Span::clone).collect()).unwrap_or_default()
    }

    /// Returns the command line that does it, with the arguments quoted for a POSIX shell.
    pub fn command(&self) -> Option<String> {
        let Means::Command(template) = self.definition()?.means else { return None };
        Some(self.shell_words(template))
    }

    /// Returns the option with which the refused command should be repeated, quoted for a POSIX shell.
    pub fn option(&self) -> Option<String> {
        let Means::Option { option, .. } = self.definition()?.means else { return None };
        Some(self.shell_words(option))
    }

    /// Returns the remedy as it is worded for a shell: its description, then its command or option, then its guide.
    pub fn for_shell(&self) -> String {
        let command = self.command().map(|command| format!(" Run `{command}`."));
        let option = self.option().map(|option| format!(" Use `{option}`."));
        let guide = self.definition().and_then(|definition| definition.guide).map(|page| format!(" See docs/{page}."));
        std::iter::once(self.description().to_string()).chain(command).chain(option).chain(guide).collect()
    }

    /// Returns the remedy with a placeholder, such as `PATH`, for each argument that may name a file.
    #[must_use]
    pub fn for_viewer(&self) -> Self {
        let placeholder = |span: &Span| Span::value(span.kind.name().to_ascii_uppercase());
        let hide = |span: &Span| if span.may_name_file() { placeholder(span) } else { span.clone() };
        Self { action: self.action.clone(), arguments: self.arguments.iter().map(hide).collect() }
    }

    fn shell_words(&self, template: &'static str) -> String {
        let quoted = |argument: &Span| Span::value(shell_word(&argument.text));
        self.fill(template, quoted).map(|span| span.text).collect()
    }

    /// Replaces each `{name}` of a template by the argument of that name, as `word` presents it.
    fn fill(&self, template: &'static str, word: fn(&Span) -> Span) -> impl Iterator<Item = Span> {
        // The pieces alternate between words and the names of parameters.
        template.split(['{', '}']).enumerate().filter_map(move |(position, piece)| {
            if position % 2 == 0 { Some(Span::new(Kind::Words, piece)) } else { self.argument(piece).map(word) }
        })
    }
}
