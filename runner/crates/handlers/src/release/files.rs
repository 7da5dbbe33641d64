//! Keeps files by hash in the store, as [records of the runner](own) in two buckets.
//!
//! One bucket has the pieces of all files. The other is their catalog, so that listing the files reads none of them. A file
//! enters the catalog before its first piece is written, and leaves it after its last piece is deleted.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use hourhand_core::hex;
use hourhand_store::records::own::{
    self, InternalStateBucket, PIECE_BYTES, ReleaseChunkKey, ReleaseFileKey,
};
use hourhand_store::{HandlerStateStore, StoreError};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::record::Release;
use super::set::{FileHash, FileHashAndSize, HandlerSetIndex, HandlerSetsById, INDEX_BYTES_MAX};
use crate::MODULE_BYTES_MAX;

/// The pieces of one read, and of one [`put_part`].
const PIECES_PER_PART: usize = 4;
/// The maximum size of one [`put_part`], in bytes.
pub const PUT_BYTES_MAX: usize = PIECES_PER_PART * PIECE_BYTES;
const CONCURRENT_CALLS_MAX: usize = 16;

/// An entry of the catalog.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileCatalogEntry {
    /// The size of the whole file.
    pub bytes: u64,
    /// Whether its pieces were found to have its hash. [`put_part`] changes no such file.
    pub is_whole: bool,
}

fn piece_keys(hash: &FileHash, pieces: Range<usize>) -> Vec<ReleaseChunkKey<'_>> {
    pieces
        .map(|piece| ReleaseChunkKey(hash.as_str(), piece))
        .collect()
}

fn piece_count(bytes: u64) -> usize {
    (bytes.min(MODULE_BYTES_MAX) as usize).div_ceil(PIECE_BYTES)
}

/// A damaged entry counts as the largest file, so that [`remove`] finds all its pieces.
fn parse_catalog_entry(value: &[u8]) -> FileCatalogEntry {
    serde_json::from_slice(value).unwrap_or(FileCatalogEntry {
        bytes: MODULE_BYTES_MAX,
        is_whole: false,
    })
}

/// Runs small calls of the store with limited concurrency. Stops at the first error.
async fn run_concurrently<T>(
    calls: Vec<impl Future<Output = Result<T, StoreError>>>,
) -> Result<Vec<T>, StoreError> {
    stream::iter(calls)
        .buffered(CONCURRENT_CALLS_MAX)
        .try_collect()
        .await
}

/// All files of which the store may have pieces.
pub async fn read_catalog(
    store: &dyn HandlerStateStore,
) -> Result<BTreeMap<FileHash, FileCatalogEntry>, StoreError> {
    let entries = own::read_all::<ReleaseFileKey<'_>>(store)
        .await?
        .into_iter();
    Ok(entries
        .filter_map(|(hash, value)| {
            Some((FileHash::try_from(hash).ok()?, parse_catalog_entry(&value)))
        })
        .collect())
}

/// The bytes that the pieces of all files take, with their keys.
pub async fn bytes_used(store: &dyn HandlerStateStore) -> Result<u64, StoreError> {
    let bucket = store
        .read_state(&InternalStateBucket::ReleasePieces.name(), &[])
        .await?;
    Ok(bucket.bytes)
}

/// Whether the store has all of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileUploadState {
    /// Parts may be missing, and may be written.
    Open,
    Whole,
}

/// Enters files into the catalog, as whole or as open for [`put_part`].
pub async fn write_catalog_entries(
    store: &dyn HandlerStateStore,
    files: &[&FileHashAndSize],
    state: FileUploadState,
) -> Result<(), StoreError> {
    let mut calls = Vec::new();
    for file in files {
        let entry = FileCatalogEntry {
            bytes: file.bytes,
            is_whole: state == FileUploadState::Whole,
        };
        let value = serde_json::to_vec(&entry).unwrap_or_default();
        calls.push(
            async move { own::write(store, ReleaseFileKey(file.hash.as_str()), &value).await },
        );
    }

    run_concurrently(calls).await.map(drop)
}

/// Writes a part of a file that is open. `offset` is a multiple of [`PUT_BYTES_MAX`], and the part has that size unless it is
/// the last one. Safe to repeat.
///
/// # Errors
/// [`StoreError::Invalid`] for another file or part.
pub async fn put_part(
    store: &dyn HandlerStateStore,
    hash: &FileHash,
    offset: u64,
    part: &[u8],
) -> Result<(), StoreError> {
    let found = own::read_one(store, ReleaseFileKey(hash.as_str())).await?;
    let Some(FileCatalogEntry { bytes, is_whole }) = found.as_deref().map(parse_catalog_entry)
    else {
        return Err(StoreError::Invalid(format!(
            "expected a file that the deploy lacks, got {hash}"
        )));
    };

    let is_aligned = offset.is_multiple_of(PUT_BYTES_MAX as u64);
    let expected_len = bytes.saturating_sub(offset).min(PUT_BYTES_MAX as u64);
    if !is_aligned || part.len() as u64 != expected_len {
        return Err(StoreError::Invalid(format!(
            "expected {PUT_BYTES_MAX} bytes at a multiple of that, or the end of the file of {bytes} bytes, got {} at {offset}",
            part.len()
        )));
    }

    if is_whole || part.is_empty() {
        Ok(())
    } else {
        write_part(store, hash, offset as usize, part).await
    }
}

async fn write_part(
    store: &dyn HandlerStateStore,
    hash: &FileHash,
    offset: usize,
    part: &[u8],
) -> Result<(), StoreError> {
    let first_piece = offset / PIECE_BYTES;
    let part_keys = piece_keys(hash, first_piece..first_piece + PIECES_PER_PART);

    let mut calls = Vec::new();
    for (key, piece) in part_keys.into_iter().zip(part.chunks(PIECE_BYTES)) {
        calls.push(own::write(store, key, piece));
    }

    run_concurrently(calls).await.map(drop)
}

/// Writes a whole file. The caller has checked that `hash` is that of `bytes`.
pub async fn write(
    store: &dyn HandlerStateStore,
    hash: &FileHash,
    bytes: &[u8],
) -> Result<(), StoreError> {
    let file = FileHashAndSize {
        hash: hash.clone(),
        bytes: bytes.len() as u64,
    };

    write_catalog_entries(store, &[&file], FileUploadState::Open).await?;
    for (index, part) in bytes.chunks(PUT_BYTES_MAX).enumerate() {
        write_part(store, hash, index * PUT_BYTES_MAX, part).await?;
    }
    write_catalog_entries(store, &[&file], FileUploadState::Whole).await
}

/// Reads a file; `None` if it is missing, cut or damaged.
pub async fn read(
    store: &dyn HandlerStateStore,
    file: &FileHashAndSize,
) -> Result<Option<Bytes>, StoreError> {
    let bytes = read_pieces(store, &file.hash, piece_count(file.bytes)).await?;
    Ok(bytes.filter(|bytes| bytes.len() as u64 == file.bytes))
}

/// Reads up to `pieces` pieces, and checks their hash. Hashing each part as it arrives keeps the
/// thread free for other tasks.
async fn read_pieces(
    store: &dyn HandlerStateStore,
    hash: &FileHash,
    pieces: usize,
) -> Result<Option<Bytes>, StoreError> {
    let mut bytes = Vec::new();
    let mut digest = Sha256::new();

    for part_keys in piece_keys(hash, 0..pieces).chunks(PIECES_PER_PART) {
        let found = own::read(store, part_keys).await?;
        for piece in found.iter().map_while(Option::as_ref) {
            digest.update(piece);
            bytes.extend_from_slice(piece);
        }
        if found.iter().any(Option::is_none) {
            break;
        }
    }

    let actual_hash = hex::encode(digest.finalize());
    Ok((actual_hash == hash.as_str()).then(|| bytes.into()))
}

/// Reads the index of a set; `None` if it is missing or damaged.
pub async fn read_index(
    store: &dyn HandlerStateStore,
    set: &FileHash,
) -> Result<Option<Bytes>, StoreError> {
    read_pieces(store, set, INDEX_BYTES_MAX / PIECE_BYTES).await
}

/// Reads the indexes of all sets of these releases. Those that are missing or damaged are left out.
///
/// # Errors
/// [`StoreError::Refused`] for an index that this version can't read, because the files that it
/// needs are then unknown.
pub async fn read_sets(
    store: &dyn HandlerStateStore,
    releases: &[&Release],
) -> Result<HandlerSetsById, StoreError> {
    let mut ids = Vec::from_iter(releases.iter().flat_map(|release| release.sets()));
    ids.sort();
    ids.dedup();

    let mut sets = HandlerSetsById::new();
    for id in ids {
        if let Some(index) = read_index(store, id).await? {
            let refused = |error| StoreError::refused(format!("set {}: {error}", id.short()));
            sets.insert(id.clone(), HandlerSetIndex::parse(&index).map_err(refused)?);
        }
    }

    Ok(sets)
}

/// Deletes a file of the catalog.
pub async fn remove(
    store: &dyn HandlerStateStore,
    file: &FileHashAndSize,
) -> Result<(), StoreError> {
    // A removal that is cut short must not leave a file that counts as whole.
    match write_catalog_entries(store, &[file], FileUploadState::Open).await {
        // A full store still deletes.
        Err(StoreError::Full(_)) => {}
        result => result?,
    }

    let mut calls = Vec::new();
    for key in piece_keys(&file.hash, 0..piece_count(file.bytes)) {
        calls.push(own::delete(store, key));
    }
    run_concurrently(calls).await?;

    own::delete(store, ReleaseFileKey(file.hash.as_str())).await
}
