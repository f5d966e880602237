//! File listings, shared by `fs ls` and `repo ls`.

use serde_json::{Value, json};
use types::{Attributes, Device};

use crate::Result;
use crate::ui::{Format, Output, text};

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
    /// Prints the name, or with `long` the columns of `ls -l`.
    pub fn show(&self, long: bool, output: &mut Output) -> Result<()> {
        if output.format() == Format::Json {
            return output.result("", &self.value());
        }
        if long {
            output.bytes(text::long(self.attributes, self.device).as_bytes())?;
        }
        output.name(self.name)?;
        if let Some(target) = self.target.filter(|_| long) {
            output.bytes(b" -> ")?;
            output.name(target)?;
        }
        output.bytes(b"\n")
    }

    fn value(&self) -> Value {
        let name = types::path_components(self.path).next_back().map_or(json!("/"), text::name);
        text::merged(file_value(self.path, self.attributes, self.target, self.device), json!({ "name": name }))
    }
}

/// Returns a file as JSON. The target of a link and the number of a device are left out unless given.
pub fn file_value(path: &[u8], attributes: &Attributes, target: Option<&[u8]>, device: Option<Device>) -> Value {
    let mut fields = vec![("path", text::name(path))];
    fields.extend(target.map(|target| ("target", text::name(target))));
    fields.extend(device.map(|device| ("device", device.to_string().into())));
    text::merged(text::attributes(attributes), Value::from_iter(fields))
}

/// Prints the line that precedes a directory's entries in a recursive listing.
pub fn print_header(path: &[u8], output: &mut Output) -> Result<()> {
    if output.format() == Format::Text {
        output.name(path)?;
        output.bytes(b":\n")?;
    }
    Ok(())
}
