use std::ffi::OsString;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use client::{FilePath, Inode, LastLink, Parts};
use serde_json::{Value, json};
use types::{ErrorKind, FileKind, FileOwner};

use super::{At, for_each_path, path};
use crate::accounts::{group_name, prefetch, user_name};
use crate::commands::files::placement::{explanation_lines, explanation_value};
use crate::error::Result;
use crate::invocation::Invocation;
use crate::ui::listing::file_value;
use crate::ui::text;

/// Arguments of `fs stat`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Files to show; symbolic links are not followed
    #[arg(required = true)]
    paths: Vec<OsString>,
    #[command(flatten)]
    at: At,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let snapshot = arguments.at.find(&client).await?;
    let output = &mut invocation.output;
    for_each_path(&arguments.paths, output.format(), async |text| {
        let path = path(text)?;
        let found = client.resolve(&path, LastLink::Keep, snapshot).await?;
        let inode = client.describe(found.lin, Parts { xattrs: true, content: false }, snapshot).await?;
        prefetch(&client, &[inode.attributes.uid], &[inode.attributes.gid]).await;
        let mut lines = lines(&path, &inode);
        let mut value = value(&path, &inode);
        let tiering = client.file_tiering(found.lin, snapshot).await?;
        if tiering.tiered_bytes > 0 {
            lines.push(format!("tiered  {}, read from a site on demand", text::bytes(tiering.tiered_bytes)));
        }
        lines.extend(tiering.pinned.then(|| "pinned  never tiered".to_owned()));
        value = text::merged(value, json!({ "tiered_bytes": tiering.tiered_bytes, "pinned": tiering.pinned }));
        match client.explain(found.lin, snapshot).await {
            Ok(placement) => {
                lines.extend(explanation_lines(&placement));
                value = text::merged(value, json!({ "placement": explanation_value(&placement) }));
            }
            // The clients of exports may not see the cluster's nodes.
            Err(error) if error.kind() == ErrorKind::Denied => {}
            Err(error) => return Err(error.into()),
        }
        output.result(lines.join("\n"), &value)
    })
    .await
}

fn value(path: &FilePath, inode: &Inode) -> Value {
    let xattr = |(name, value): &(bytes::Bytes, bytes::Bytes)| json!({ "name": text::name(name), "value_base64": BASE64_STANDARD.encode(value) });
    let target = (inode.attributes.kind == FileKind::Symlink).then_some(&inode.target[..]);
    let mut fields = vec![("xattrs", inode.xattrs.iter().map(xattr).collect::<Value>())];
    fields.extend(inode.last_access.map(|time| ("last_read", text::exact_time(time).into())));
    text::merged(file_value(path.as_bytes(), &inode.attributes, target, inode.device), Value::from_iter(fields))
}

fn owner(FileOwner { uid, gid }: FileOwner) -> String {
    let ids = format!("{uid}:{gid}");
    let names = format!("{}:{}", user_name(uid), group_name(gid));
    if names == ids { ids } else { format!("{names} ({ids})") }
}

fn lines(path: &FilePath, inode: &Inode) -> Vec<String> {
    let attributes = &inode.attributes;
    let mut lines = vec![
        format!("path    {path}"),
        format!("type    {}", text::kind(attributes.kind)),
        format!("inode   {}", attributes.lin),
        format!("links   {}", attributes.nlink),
        format!("mode    {:04o} ({})", attributes.mode, text::mode(attributes)),
        format!("owner   {}", owner(attributes.owner())),
        format!("size    {} bytes", attributes.size),
        format!("access  {}", text::exact_time(attributes.atime)),
        format!("modify  {}", text::exact_time(attributes.mtime)),
        format!("change  {}", text::exact_time(attributes.ctime)),
    ];
    if let Some(time) = inode.last_access {
        lines.push(format!("read    {}", text::time(time)));
    }
    if attributes.kind == FileKind::Symlink {
        lines.push(format!("target  {}", inode.target.escape_ascii()));
    }
    if let Some(device) = inode.device {
        lines.push(format!("device  {device}"));
    }
    for (name, value) in &inode.xattrs {
        lines.push(format!("xattr   {}={}", name.escape_ascii(), value.escape_ascii()));
    }
    lines
}
