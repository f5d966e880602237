use std::ffi::OsString;

use clap::Args;
use client::{FileReader, LastLink};
use types::FileKind;

use super::{At, for_each_path, path};
use crate::error::{CliError, Result};
use crate::invocation::Invocation;
use crate::ui::output::Output;
use crate::ui::text::parse_bytes;

/// Buffer for writing holes.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// Arguments of `fs cat`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Files to print
    #[arg(required = true)]
    paths: Vec<OsString>,
    /// Start at this offset in each file, such as 4096 or 1MiB
    #[arg(long, value_name = "BYTES", default_value_t = 0, value_parser = parse_bytes)]
    offset: u64,
    /// Print at most this many bytes of each file
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
    length: Option<u64>,
    #[command(flatten)]
    at: At,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let reading = arguments.at.open("fs cat", invocation).await?;
    let client = &reading.client;
    let snapshot = reading.snapshot;
    let start = arguments.offset;
    let length = arguments.length.unwrap_or(u64::MAX);
    let output = &mut invocation.output;
    for_each_path(&arguments.paths, output.format(), async |text| {
        let path = path(text)?;
        let found = client.resolve(&path, LastLink::Follow, snapshot).await?;
        if found.kind == FileKind::Directory {
            return Err(CliError::usage(format!("{path} is a directory")));
        }
        let reader = client.read_file(found.lin, snapshot).await.map_err(CliError::at(&path))?;
        print(reader.within(start..start.saturating_add(length)), start, output).await.map_err(CliError::at(&path))
    })
    .await?;
    reading.finish().await
}

async fn print(mut reader: FileReader, mut position: u64, output: &mut Output) -> Result<()> {
    while let Some(piece) = reader.next().await? {
        zeros(output, piece.offset - position)?;
        output.bytes(&piece.bytes)?;
        position = piece.offset + piece.bytes.len() as u64;
    }
    zeros(output, reader.size().saturating_sub(position))
}

fn zeros(output: &mut Output, mut count: u64) -> Result<()> {
    while count > 0 {
        let step = usize::try_from(count).unwrap_or(ZEROS.len()).min(ZEROS.len());
        output.bytes(ZEROS.get(..step).unwrap_or(&ZEROS))?;
        count -= step as u64;
    }
    Ok(())
}
