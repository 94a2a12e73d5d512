//! An open directory. The methods of the same name in `unix/directory.rs` document what each must
//! do.
//!
//! Its path is enough, because Windows refuses to move a directory while a file below it is open.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use super::file;
use crate::sys::platform::{OpenMode, Space};

#[derive(Debug)]
pub(crate) struct Directory(PathBuf);

impl Directory {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self(path.to_owned()))
    }

    pub(crate) fn is_displaced(&self) -> bool {
        false
    }

    pub(crate) fn open_file(&self, path: &Path, mode: OpenMode) -> io::Result<File> {
        let path = self.resolve(path);
        match mode {
            OpenMode::Read => file::open(File::options().read(true), &path),
            OpenMode::Write => file::open(File::options().read(true).write(true), &path),
            OpenMode::Create => file::create(&path),
            OpenMode::WriteOrCreate => file::open_or_create(&path),
        }
    }

    pub(crate) fn create_directory(&self, path: &Path) -> io::Result<()> {
        fs::create_dir(self.resolve(path))
    }

    pub(crate) fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(self.resolve(path))? {
            names.extend(entry?.file_name().into_string());
        }
        Ok(names)
    }

    pub(crate) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        file::rename(&self.resolve(from), &self.resolve(to))
    }

    pub(crate) fn remove(&self, path: &Path) -> io::Result<()> {
        file::remove(&self.resolve(path))
    }

    pub(crate) fn sync(&self, path: &Path) -> io::Result<()> {
        file::sync_dir(&self.resolve(path))
    }

    pub(crate) fn space(&self) -> io::Result<Space> {
        file::space(&self.0)
    }

    fn resolve(&self, path: &Path) -> PathBuf {
        // In a canonical path, Windows takes `.` for a name.
        if path == Path::new(".") { self.0.clone() } else { self.0.join(path) }
    }
}
