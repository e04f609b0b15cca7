//! Tests the archiver and the repository on a data directory of plain files.

mod archive;
mod damage;
mod lineage;
mod s3;
mod support;
