//! File and directory operations, including those whose futures are dropped.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use super::{BACKEND, on_a_core, pattern};
use crate::core::{blocking, in_flight};
use crate::directory_sync::Directories;
use crate::*;

/// A test directory on a real disk that is removed on drop.
struct TestDirectory(PathBuf);

impl TestDirectory {
    fn new(name: &str) -> Self {
        // The system's temporary directory may be a tmpfs.
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!(
            "../../target/uring-tests/{name}-{BACKEND:?}-{}",
            std::process::id()
        ));
        let _ = std::fs::remove_dir_all(&path);
        std::fs::create_dir_all(&path).unwrap();
        Self(path)
    }
}

impl Drop for TestDirectory {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

#[test]
fn unaligned_read_returns_exactly_the_requested_bytes() {
    let test_dir = TestDirectory::new("unaligned");
    let path = test_dir.0.clone();
    on_a_core(move || async move {
        for sync_mode in [SyncMode::SyncedWrites, SyncMode::WriteThenSync] {
            let file = DirectFile::create(&path, format!("{sync_mode:?}"), sync_mode)
                .await
                .unwrap();
            let content = pattern(3 * BLOCK_BYTES);
            file.write_at_durable(DirectBuffer::from_parts(&[&content[..]]), 0)
                .await
                .unwrap();
            for (position, length) in [
                (0, 1),
                (1, 4095),
                (4095, 2),
                (5000, 4096),
                (0, 12288),
                (12287, 1),
            ] {
                let read = file.read_at(position as u64, length).await.unwrap();
                assert_eq!(
                    &*read,
                    &content[position..position + length],
                    "{length} bytes at {position}"
                );
            }
            drop(file);
        }
    });
}

#[test]
fn read_past_eof_returns_only_file_contents() {
    let test_dir = TestDirectory::new("short");
    let path = test_dir.0.clone();
    on_a_core(move || async move {
        let content = pattern(5000);
        let name = path.join("small");
        {
            let name = name.clone();
            let content = content.clone();
            blocking(move || std::fs::write(name, content))
                .await
                .unwrap();
        }
        let file = DirectFile::open(&name, SyncMode::SyncedWrites)
            .await
            .unwrap();
        assert_eq!(file.length_bytes().await.unwrap(), 5000);
        assert_eq!(&*file.read_at(4990, 500).await.unwrap(), &content[4990..]);
        assert_eq!(&*file.read_at(100, 9000).await.unwrap(), &content[100..]);
        assert_eq!(&*file.read_at(0, 5000).await.unwrap(), &content[..]);
        assert!(file.read_at(5000, 10).await.unwrap().is_empty());
        assert!(file.read_at(1 << 30, 10).await.unwrap().is_empty());
        assert!(file.read_at(0, 0).await.unwrap().is_empty());
        assert_eq!(
            file.read_at(0, 1 << 30).await.unwrap_err().kind(),
            std::io::ErrorKind::InvalidInput
        );
    });
}

#[test]
fn parts_are_concatenated_and_zero_padded() {
    let test_dir = TestDirectory::new("parts");
    let path = test_dir.0.clone();
    on_a_core(move || async move {
        let file = DirectFile::create(&path, "parts", SyncMode::SyncedWrites)
            .await
            .unwrap();
        let parts = [
            Bytes::from_static(b"one"),
            Bytes::from(pattern(5000)),
            Bytes::new(),
        ];
        file.write_at_durable(DirectBuffer::from_parts(&parts), BLOCK_BYTES as u64)
            .await
            .unwrap();
        assert_eq!(file.length_bytes().await.unwrap(), 3 * BLOCK_BYTES as u64);
        let read = file.read_at(0, 3 * BLOCK_BYTES).await.unwrap();
        assert!(read[..BLOCK_BYTES].iter().all(|byte| *byte == 0));
        assert_eq!(&read[BLOCK_BYTES..BLOCK_BYTES + 3], b"one");
        assert_eq!(&read[BLOCK_BYTES + 3..BLOCK_BYTES + 5003], pattern(5000));
        assert!(read[BLOCK_BYTES + 5003..].iter().all(|byte| *byte == 0));
    });
}

#[test]
fn allocate_write_and_truncate_apply_to_the_same_file() {
    let test_dir = TestDirectory::new("plain");
    let path = test_dir.0.clone();
    on_a_core(move || async move {
        let file = DirectFile::create(&path, "log", SyncMode::SyncedWrites)
            .await
            .unwrap();
        file.allocate(64 << 10).await.unwrap();
        file.write_at(DirectBuffer::zeroed(32 << 10), 0)
            .await
            .unwrap();
        file.write_at_durable(DirectBuffer::from_parts(&[pattern(4096)]), 8192)
            .await
            .unwrap();
        file.fdatasync().await.unwrap();
        directory::sync(&path).await.unwrap();
        assert_eq!(file.length_bytes().await.unwrap(), 64 << 10);
        file.truncate(10_000).await.unwrap();
        assert_eq!(file.length_bytes().await.unwrap(), 10_000);
        assert_eq!(
            &*file.read_at(8192, 4096).await.unwrap(),
            &pattern(4096)[..1808]
        );
        let other = file.clone();
        drop(file);
        assert_eq!(
            other.read_at(8192, 1).await.unwrap().len(),
            1,
            "a clone keeps the file open"
        );
    });
}

#[test]
fn open_requires_and_create_rejects_an_existing_file() {
    let test_dir = TestDirectory::new("once");
    let path = test_dir.0.clone();
    on_a_core(move || async move {
        let missing = DirectFile::open(&path.join("none"), SyncMode::SyncedWrites).await;
        assert_eq!(missing.unwrap_err().kind(), std::io::ErrorKind::NotFound);
        drop(
            DirectFile::create(&path, "log", SyncMode::SyncedWrites)
                .await
                .unwrap(),
        );
        let duplicate = DirectFile::create(&path, "log", SyncMode::SyncedWrites).await;
        assert_eq!(
            duplicate.unwrap_err().kind(),
            std::io::ErrorKind::AlreadyExists
        );
    });
}

#[test]
fn dropped_write_completes_with_its_original_data() {
    let test_dir = TestDirectory::new("dropped-write");
    let path = test_dir.0.clone();
    on_a_core(move || async move {
        let file = DirectFile::create(&path, "log", SyncMode::SyncedWrites)
            .await
            .unwrap();
        for index in 0..64_u64 {
            let buffer = DirectBuffer::from_parts(&[vec![index as u8 + 1; 8192]]);
            let mut write = Box::pin(file.write_at_durable(buffer, index * 8192));
            // Start the write, then drop its future.
            assert!(futures_lite::future::poll_once(&mut write).await.is_none());
            if index % 2 == 0 {
                yield_now().await;
            }
            drop(write);
            // Would overwrite a buffer that was freed while the device still reads it.
            drop(DirectBuffer::zeroed(8192));
        }
        while in_flight() > 0 {
            sleep(Duration::from_millis(1)).await;
        }
        for index in 0..64_u64 {
            let read = file.read_at(index * 8192, 8192).await.unwrap();
            assert_eq!(read.len(), 8192);
            assert!(
                read.iter().all(|byte| *byte == index as u8 + 1),
                "write {index}"
            );
        }
    });
}

#[test]
fn dropped_read_does_not_overwrite_reused_memory() {
    let test_dir = TestDirectory::new("dropped-read");
    let path = test_dir.0.clone();
    on_a_core(move || async move {
        let file = DirectFile::create(&path, "log", SyncMode::SyncedWrites)
            .await
            .unwrap();
        file.write_at_durable(DirectBuffer::from_parts(&[vec![0xEE; 256 << 10]]), 0)
            .await
            .unwrap();
        for _ in 0..32 {
            let mut read = Box::pin(file.read_at(0, 256 << 10));
            assert!(futures_lite::future::poll_once(&mut read).await.is_none());
            yield_now().await;
            drop(read);
            let buffer = DirectBuffer::zeroed(256 << 10);
            sleep(Duration::from_micros(500)).await;
            assert!(buffer.as_slice().iter().all(|byte| *byte == 0));
        }
    });
}

#[test]
fn core_exits_only_after_submitted_writes_complete() {
    let test_dir = TestDirectory::new("end");
    let path = test_dir.0.clone();
    on_a_core(move || async move {
        let file = DirectFile::create(&path, "log", SyncMode::SyncedWrites)
            .await
            .unwrap();
        for index in 0..16_u64 {
            let buffer = DirectBuffer::from_parts(&[vec![7; 64 << 10]]);
            let mut write = Box::pin(file.write_at_durable(buffer, index * (64 << 10)));
            // Start the write and drop its future. No reactor iteration runs before shutdown, so
            // the write is still in flight however fast the disk is.
            assert!(futures_lite::future::poll_once(&mut write).await.is_none());
        }
        // The thread pool starts writes immediately, so some may have finished.
        assert!(BACKEND == IoBackend::Epoll || in_flight() == 16);
    });
    let content = std::fs::read(test_dir.0.join("log")).unwrap();
    assert_eq!(content.len(), 1 << 20);
    assert!(content.iter().all(|byte| *byte == 7));
}

#[test]
fn bytes_read_on_one_core_may_be_dropped_on_another_thread() {
    let test_dir = TestDirectory::new("travel");
    let path = test_dir.0.clone();
    let kept = on_a_core(move || async move {
        let file = DirectFile::create(&path, "log", SyncMode::SyncedWrites)
            .await
            .unwrap();
        file.write_at_durable(DirectBuffer::from_parts(&[pattern(64 << 10)]), 0)
            .await
            .unwrap();
        // The total exceeds the registered region, which is exhausted unless buffers are returned.
        for _ in 0..200 {
            let bytes = file.read_at(1, 60 << 10).await.unwrap();
            let slice = bytes.slice(9..);
            drop(bytes);
            let checked =
                blocking(move || slice[..] == pattern(64 << 10)[10..(60 << 10) + 1]).await;
            assert!(checked);
        }
        file.read_at(0, 4096).await.unwrap()
    });
    assert_eq!(
        &kept[..],
        &pattern(4096)[..],
        "bytes outlive the core that read them"
    );
}

#[test]
fn concurrent_directory_creation_succeeds() {
    let test_dir = TestDirectory::new("concurrent-directories");
    let path = test_dir.0.clone();
    on_a_core(move || async move {
        let directories = Rc::new(Directories::new(&path));
        let tasks = (0..100).map(|number| {
            let directories = Rc::clone(&directories);
            let path = path.clone();
            spawn_local(async move {
                let partition_dir = path.join(format!("topics/{}/{number}", number % 3));
                directories.create(&partition_dir).await?;
                // Concurrent syncs must succeed too.
                directories.sync(&partition_dir).await?;
                Ok::<bool, std::io::Error>(partition_dir.is_dir())
            })
        });
        let tasks: Vec<_> = tasks.collect();
        for task in tasks {
            assert!(task.await.unwrap());
        }
        std::fs::write(path.join("file"), b"in the way").unwrap();
        assert!(directories.create(&path.join("file/0")).await.is_err());
        assert!(directories.sync(&path.join("missing")).await.is_err());
    });
}

#[test]
fn directory_create_list_rename_and_remove() {
    let test_dir = TestDirectory::new("directories");
    let path = test_dir.0.clone();
    on_a_core(move || async move {
        let deep = path.join("a/b/c");
        directory::create_all(&deep).await.unwrap();
        directory::create_all(&deep).await.unwrap();
        directory::replace_small(&deep.join("small"), Bytes::from_static(b"first"))
            .await
            .unwrap();
        directory::replace_small(&deep.join("small"), "second!")
            .await
            .unwrap();
        assert_eq!(
            directory::read_small(&deep.join("small"), 7).await.unwrap(),
            b"second!"
        );
        let rejected = directory::read_small(&deep.join("small"), 6)
            .await
            .unwrap_err();
        assert_eq!(rejected.kind(), std::io::ErrorKind::FileTooLarge);
        let missing = directory::read_small(&deep.join("none"), 6)
            .await
            .unwrap_err();
        assert_eq!(missing.kind(), std::io::ErrorKind::NotFound);
        directory::rename(&deep.join("small"), &path.join("moved"))
            .await
            .unwrap();
        let names: Vec<_> = directory::list(&path).await.unwrap();
        assert_eq!(
            names
                .iter()
                .map(|entry| entry.name.as_str())
                .collect::<Vec<_>>(),
            ["a", "moved"]
        );
        assert!(names[0].is_directory && names[1].length_bytes == 7);
        directory::remove(&path.join("moved")).await.unwrap();
        directory::remove(&path.join("moved")).await.unwrap();
        directory::remove_all(&path.join("a")).await.unwrap();
        assert!(directory::list(&path).await.unwrap().is_empty());
        assert_eq!(
            directory::list(&deep).await.unwrap_err().kind(),
            std::io::ErrorKind::NotFound
        );
        let space = directory::space(&path).await.unwrap();
        assert!(space.available_bytes > 0 && space.total_bytes >= space.available_bytes);
    });
}
