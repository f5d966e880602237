//! RocksDB's files at the moment of a kill. Dropping the process's tasks closes RocksDB, which flushes what a real kill would lose.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// The files of all RocksDB directories below a directory.
pub(super) struct Image(Vec<Database>);

struct Database {
    dir: PathBuf,
    files: Vec<File>,
}

struct File {
    path: PathBuf,
    content: Vec<u8>,
}

impl Image {
    pub(super) fn take(root: &Path) -> io::Result<Self> {
        let mut databases = Vec::new();
        let mut pending = vec![root.to_owned()];
        while let Some(dir) = pending.pop() {
            let (dirs, files): (Vec<_>, Vec<_>) = entries(&dir)?.into_iter().partition(|path| path.is_dir());
            pending.extend(dirs);
            // Only an open database changes, and opening one creates this file.
            if dir.join("IDENTITY").exists() {
                let read = |path: PathBuf| fs::read(&path).map(|content| File { path, content });
                databases.push(Database { dir, files: files.into_iter().map(read).collect::<io::Result<_>>()? });
            }
        }
        Ok(Self(databases))
    }

    /// Writes new files, because checkpoints have hard links to the old ones.
    pub(super) fn restore(self) -> io::Result<()> {
        for Database { dir, files } in self.0 {
            fs::create_dir_all(&dir)?;
            entries(&dir)?.iter().filter(|path| !path.is_dir()).try_for_each(fs::remove_file)?;
            files.iter().try_for_each(|file| fs::write(&file.path, &file.content))?;
        }
        Ok(())
    }
}

fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    fs::read_dir(dir)?.map(|entry| entry.map(|entry| entry.path())).collect()
}
