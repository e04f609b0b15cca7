//! The files of an export: a directory or a ZIP archive.
//!
//! Nothing is extracted. A name is only ever looked up in the list of the regular files that the export has, so no name
//! and no symbolic link leads outside it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use zip::ZipArchive;

use crate::cmd::terminal::escape;
use crate::exit::Failure;

const ENTRIES_MAX: usize = 5_000_000;
/// How many times its own size an archive may expand to. Deflate reaches 1,000 only on runs of one byte.
const EXPANSION_MAX: u64 = 200;

type Zip = ZipArchive<BufReader<File>>;

pub(super) struct Archive {
    /// The directory or the ZIP file.
    path: PathBuf,
    entries: BTreeMap<String, Entry>,
    /// Readers that are not in use. An attachment is read while the list of its messages is open.
    idle: RefCell<Vec<Zip>>,
}

struct Entry {
    size: u64,
    zip_index: Option<usize>,
}

impl Archive {
    /// Opens a directory, a ZIP archive, or one JSON file with the media directory that is named after it.
    pub(super) fn open(path: &Path) -> Result<Archive, Failure> {
        let mut archive =
            Archive { path: path.to_owned(), entries: BTreeMap::new(), idle: RefCell::default() };
        let listed = if path.is_dir() {
            archive.list_directory(String::new())
        } else if path.extension().is_some_and(|extension| extension == "json") {
            archive.list_single_file()
        } else {
            archive.list_zip()
        };

        listed.map_err(|error| Failure::cannot_read(path, error))?;
        Ok(archive)
    }

    fn list_directory(&mut self, prefix: String) -> io::Result<()> {
        let mut pending = vec![prefix];
        while let Some(prefix) = pending.pop() {
            for entry in fs::read_dir(self.path.join(&prefix))? {
                let entry = entry?;
                let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
                let metadata = entry.metadata()?;
                if metadata.is_dir() {
                    pending.push(name + "/");
                } else if metadata.is_file() {
                    self.add(name, Entry { size: metadata.len(), zip_index: None })?;
                }
            }
        }
        Ok(())
    }

    fn list_single_file(&mut self) -> io::Result<()> {
        let size = fs::metadata(&self.path)?.len();
        let name = self.path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        self.path.pop();

        let media = format!("{name}_Files");
        if fs::symlink_metadata(self.path.join(&media)).is_ok_and(|metadata| metadata.is_dir()) {
            self.list_directory(media + "/")?;
        }
        self.add(name, Entry { size, zip_index: None })
    }

    fn list_zip(&mut self) -> io::Result<()> {
        let mut zip = self.open_zip()?;
        for index in 0..zip.len() {
            let file = zip.by_index_raw(index)?;
            // Not every archiver marks its names as UTF-8.
            let name = String::from_utf8_lossy(file.name_raw()).replace('\\', "/");
            if file.is_file() && !name.starts_with("__MACOSX/") {
                self.add(name, Entry { size: file.size(), zip_index: Some(index) })?;
            }
        }

        if self.total_size() / EXPANSION_MAX > fs::metadata(&self.path)?.len() {
            return Err(io::Error::other(format!(
                "it expands to more than {EXPANSION_MAX} times its size; if you trust it, unpack it and import the directory"
            )));
        }
        self.idle.get_mut().push(zip);
        Ok(())
    }

    fn open_zip(&self) -> io::Result<Zip> {
        Ok(ZipArchive::new(BufReader::new(File::open(&self.path)?))?)
    }

    fn add(&mut self, name: String, entry: Entry) -> io::Result<()> {
        if self.entries.len() == ENTRIES_MAX {
            return Err(io::Error::other(format!("it has more than {ENTRIES_MAX} files")));
        }
        self.entries.insert(name, entry);
        Ok(())
    }

    pub(super) fn total_size(&self) -> u64 {
        self.entries.values().map(|entry| entry.size).fold(0, u64::saturating_add)
    }

    pub(super) fn size(&self, name: &str) -> Option<u64> {
        self.entries.get(name).map(|entry| entry.size)
    }

    /// The names that start with `prefix`, in order.
    pub(super) fn names(&self, prefix: String) -> impl Iterator<Item = &str> {
        let from_prefix = self.entries.range(prefix.clone()..).map(|(name, _)| name.as_str());
        from_prefix.take_while(move |name| name.starts_with(&prefix))
    }

    /// The prefix under which `file` is: none, or the one directory that an archiver has put around the export.
    pub(super) fn root_with(&self, file: &str) -> Option<&str> {
        let roots = self.entries.keys().filter_map(|name| name.strip_suffix(file));
        roots.filter(|root| root.find('/').map_or(0, |slash| slash + 1) == root.len()).min()
    }

    /// Passes a file to `consume`. An entry cannot yield more than it has declared.
    pub(super) fn read<T>(
        &self,
        name: &str,
        consume: impl FnOnce(&mut dyn Read) -> io::Result<T>,
    ) -> Result<T, Failure> {
        self.try_read(name, consume)
            .map_err(|error| Failure::Failed(escape(&format!("cannot read {name}: {error}"))))
    }

    fn try_read<T>(&self, name: &str, consume: impl FnOnce(&mut dyn Read) -> io::Result<T>) -> io::Result<T> {
        let entry = self.entries.get(name).ok_or_else(|| io::Error::other("the export has no such file"))?;
        let Some(index) = entry.zip_index else { return consume(&mut File::open(self.path.join(name))?) };

        let idle = self.idle.borrow_mut().pop();
        let mut zip = idle.map_or_else(|| self.open_zip(), Ok)?;
        // One byte more, so that the reader reaches the end, where it verifies the checksum.
        let mut limited = zip.by_index(index)?.take(entry.size + 1);
        let result = consume(&mut limited);
        if limited.limit() == 0 {
            return Err(io::Error::other("it is larger than the archive declares"));
        }

        drop(limited);
        self.idle.borrow_mut().push(zip);
        result
    }

    /// The first `max` bytes of a file.
    pub(super) fn bytes(&self, name: &str, max: u64) -> Result<Vec<u8>, Failure> {
        let mut bytes = Vec::new();
        self.read(name, |file| file.take(max).read_to_end(&mut bytes))?;
        Ok(bytes)
    }
}
