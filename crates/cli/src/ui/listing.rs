//! File listings, shared by `fs ls` and `repo ls`.

use serde_json::{Value, json};
use types::{Attributes, Device};

use crate::error::CliError;
use crate::ui::output::{Format, Output};
use crate::ui::text;

/// The listing format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// Names only.
    Short,
    /// Like `ls -l`.
    Long,
}

/// One file in a listing.
pub struct ListEntry<'a> {
    pub path: &'a [u8],
    /// The name shown in text output.
    pub name: &'a [u8],
    pub attributes: &'a Attributes,
    /// The target of a symbolic link, if known.
    pub target: Option<&'a [u8]>,
    /// The number of a device, if known.
    pub device: Option<Device>,
}

impl ListEntry<'_> {
    /// Prints the entry.
    pub fn show(&self, style: Style, output: &mut Output) -> Result<(), CliError> {
        if output.format() == Format::Json {
            return output.result("", &self.value());
        }
        if style == Style::Long {
            output.bytes(text::long(self.attributes, self.device).as_bytes())?;
        }
        output.name(self.name)?;
        if let (Style::Long, Some(target)) = (style, self.target) {
            output.bytes(b" -> ")?;
            output.name(target)?;
        }
        output.bytes(b"\n")
    }

    fn value(&self) -> Value {
        let mut value = text::attributes(self.attributes);
        if let Some(object) = value.as_object_mut() {
            let last = types::path_components(self.path).next_back();
            object.insert("path".to_owned(), text::name(self.path));
            object.insert("name".to_owned(), last.map_or(json!("/"), text::name));
            if let Some(target) = self.target {
                object.insert("target".to_owned(), text::name(target));
            }
            if let Some(device) = self.device {
                object.insert("device".to_owned(), device.to_string().into());
            }
        }
        value
    }
}

/// Prints the line that precedes a directory's entries in a recursive listing.
pub fn print_header(path: &[u8], output: &mut Output) -> Result<(), CliError> {
    if output.format() == Format::Text {
        output.name(path)?;
        output.bytes(b":\n")?;
    }
    Ok(())
}

/// Prints the blank line that follows a directory's entries in a recursive listing.
pub fn print_footer(output: &mut Output) -> Result<(), CliError> {
    if output.format() == Format::Text { output.bytes(b"\n") } else { Ok(()) }
}
