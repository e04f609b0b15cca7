//! Deprecated methods of released types. Other deprecated names stay in the module whose path they need.

use crate::disk::MemoryDisk;

#[doc(hidden)]
impl MemoryDisk {
    #[deprecated = "use `set_free_space`"]
    pub fn set_room(&self, bytes: Option<u64>) {
        self.set_free_space(bytes)
    }
}
