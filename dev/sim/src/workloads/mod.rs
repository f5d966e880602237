//! The clients of random runs.

mod files;
mod registers;

pub use files::Files;
pub use registers::Registers;
use types::Name;

fn name(text: &str) -> Name {
    Name::new(text.to_owned()).expect("the name is valid")
}
