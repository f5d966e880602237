//! A small file system for out-of-space tests.

use std::fs::OpenOptions;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// Size of each write to the filler file.
const PIECE_BYTES: usize = 64 << 10;

/// A private tmpfs that exists until dropped. Requires root.
pub struct SmallDisk {
    process: Child,
    dir: PathBuf,
}

impl SmallDisk {
    /// Creates `dir` and mounts a tmpfs on it in a new mount namespace. Returns `None` if mounting is not permitted.
    ///
    /// # Panics
    /// The directory cannot be created.
    pub fn mount(dir: &Path, mebibytes: u32) -> Option<Self> {
        std::fs::create_dir_all(dir).expect("cannot create the mount point");
        // `cat` keeps the namespace alive until its input closes, which happens however the test exits.
        let script = format!("mount -t tmpfs -o size={mebibytes}m tmpfs \"$0\" && echo mounted && cat");
        let process = Command::new("unshare")
            .args(["--mount", "sh", "-c", &script])
            .arg(dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn();
        let mut process = process.ok()?;
        let mut output = String::new();
        BufReader::new(process.stdout.take()?).read_line(&mut output).ok()?;
        let disk = Self { process, dir: dir.to_owned() };
        (output == "mounted\n").then_some(disk)
    }

    /// Returns the ID of the process whose mount namespace contains the disk.
    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Returns a path on the disk that is usable from outside the namespace.
    pub fn path(&self, name: &str) -> PathBuf {
        let root = PathBuf::from(format!("/proc/{}/root", self.process.id()));
        root.join(self.dir.strip_prefix("/").unwrap_or(&self.dir)).join(name)
    }

    /// Returns the free space in bytes.
    ///
    /// # Panics
    /// The query fails.
    pub fn free(&self) -> u64 {
        runtime::Files::real().free_space(&self.path("")).expect("cannot query free space").free
    }

    /// Grows a filler file until at most `free` bytes remain.
    ///
    /// # Panics
    /// The filler cannot be created.
    pub fn fill_until_free(&self, free: u64) {
        let filler = OpenOptions::new().create(true).append(true).open(self.path("filler"));
        let mut filler = filler.expect("cannot create the filler file");
        let zeros = vec![0; PIECE_BYTES];
        while self.free() > free && filler.write_all(&zeros).is_ok() {}
    }

    /// Removes the filler file.
    ///
    /// # Panics
    /// There is no filler.
    pub fn remove_filler(&self) {
        std::fs::remove_file(self.path("filler")).expect("the filler file exists");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _already_gone = self.process.kill();
        let _reaped = self.process.wait();
    }
}
