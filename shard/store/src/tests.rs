//! Tests of the options and of a directory store. `tests/system/tiering/` covers S3 servers.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use ring::digest::{SHA256, digest};

use crate::{Error, Store, StoreOptions, directory, directory_url};

struct Directory(PathBuf);

impl Drop for Directory {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn open(name: &str) -> (Store, Directory) {
    let path = std::env::temp_dir().join(format!("corelog store {name} {}", std::process::id()));
    fs::create_dir_all(&path).unwrap();
    let options = StoreOptions {
        url: directory_url(&path).unwrap(),
        prefix: String::from("cluster"),
        ..StoreOptions::default()
    };
    (Store::open(options).unwrap(), Directory(path))
}

fn count_files(path: &Path) -> usize {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .map(|entry| count_files(&entry.unwrap().path()))
            .sum(),
        Err(_) => 1,
    }
}

#[tokio::test]
async fn reads_are_cut_at_the_end_and_a_missing_directory_is_not_a_missing_object() {
    let (store, directory) = open("reads");
    let parts = vec![Bytes::from("abc"), Bytes::from("def")];
    store.put("a/b", parts).await.unwrap();
    store.copy("a/b", "c").await.unwrap();
    assert_eq!(store.head("c").await, Ok(6));
    for (range, expected) in [(1..4, "bcd"), (4..100, "ef"), (6..9, ""), (2..2, "")] {
        assert_eq!(store.get_range("a/b", range).await.unwrap(), expected);
    }
    assert!(matches!(store.head("../c").await, Err(Error::Invalid(_))));
    let paths = vec![String::from("absent"), String::from("c")];
    store.delete(paths).await.unwrap();
    assert_eq!(store.get_range("c", 0..1).await, Err(Error::NotFound));
    drop(directory);
    assert!(matches!(store.head("c").await, Err(Error::Unavailable(_))));
    assert!(store.list("", None, 1).await.is_err());
}

#[tokio::test]
async fn listing_is_sorted_and_paged() {
    let (store, _directory) = open("listing");
    let paths = ["t/1-x", "t/1/a", "t/1/b", "t/10/a", "t/2", "u"];
    for path in paths.iter().rev() {
        store.put(path, Vec::new()).await.unwrap();
    }
    for (prefix, after, limit, expected) in [
        ("", None, 9, &paths[..]),
        ("t/", Some("t/1/a"), 2, &paths[2..4]),
        ("t/1/", None, 9, &paths[1..3]),
        ("t/1", Some("t/1-x"), 9, &paths[1..4]),
        ("v/", None, 9, &[]),
    ] {
        let objects = store.list(prefix, after, limit).await.unwrap();
        let listed: Vec<_> = objects.into_iter().map(|object| object.path).collect();
        assert_eq!(listed, expected, "{prefix} after {after:?}");
    }
}

#[tokio::test]
async fn only_a_verified_upload_is_stored() {
    let (store, directory) = open("upload");
    let body = Bytes::from(b"0123456789a".repeat(1 << 20));
    let size = body.len() as u64;
    let hash: [u8; 32] = digest(&SHA256, &body).as_ref().try_into().unwrap();
    let upload = async |size_max, expected| {
        let mut upload = store.upload("object", size_max, expected);
        let _ = upload.write(body.clone()).await;
        upload.finish().await
    };
    let size_max = size - 1;
    let expected = size + 1;
    let actual = size;
    assert_eq!(
        upload(size_max, None).await,
        Err(Error::TooLarge { size_max })
    );
    let short = upload(u64::MAX, Some((expected, hash))).await;
    assert_eq!(short, Err(Error::SizeMismatch { expected, actual }));
    let wrong = upload(size, Some((size, [0; 32]))).await;
    assert_eq!(wrong, Err(Error::HashMismatch));
    let mut dropped = store.upload("object", size, None);
    dropped.write(body.clone()).await.unwrap();
    drop(dropped);
    let removal = async {
        while count_files(&directory.0) > 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let removal = tokio::time::timeout(Duration::from_secs(60), removal);
    removal.await.unwrap();

    assert_eq!(upload(size, Some((size, hash))).await, Ok((size, hash)));
    let mut download = store.download("object", Some(3..u64::MAX)).await.unwrap();
    let mut read = Vec::new();
    while let Some(chunk) = download.next().await {
        read.extend_from_slice(&chunk.unwrap());
    }
    assert!(download.size() == size && read == body[3..]);
}

#[test]
fn cleanup_removes_only_old_staging_files_and_old_empty_directories() {
    let (_, directory) = open("cleanup");
    let path = |name: &str| directory.0.join(name);
    for name in ["old/empty", "new"] {
        fs::create_dir_all(path(name)).unwrap();
    }
    for name in ["old/a#1", "b#1", "c"] {
        fs::write(path(name), "").unwrap();
    }
    let yesterday = SystemTime::now() - Duration::from_secs(86_400);
    for name in ["old/a#1", "old/empty", "old", "c"] {
        let file = File::open(path(name)).unwrap();
        file.set_modified(yesterday).unwrap();
    }
    directory::clean_up(&directory.0).unwrap();
    let exists = ["old", "new", "b#1", "c"].map(|name| path(name).exists());
    assert_eq!(exists, [false, true, true, true]);
}

#[test]
fn invalid_options_are_rejected_without_revealing_secrets() {
    for (url, options, expected) in [
        ("s3://user:hunter2@bucket", "", "object_store_url"),
        ("file://relative/path", "", "object_store_url"),
        ("s3://bucket", "secret_access_key=hunter2", "options_file"),
        ("s3://bucket", "region=a,hunter2==", "entry 2"),
        ("gs://bucket", "regoin=hunter2", "regoin"),
        ("s3://bucket--euw1-az1--x-s3/path", "", "S3 Express"),
        ("s3://point--euw1-az1--xa-s3", "", "S3 Express"),
        ("s3://bucket", "aws_s3_express=on", "general purpose"),
    ] {
        let options = StoreOptions {
            url: String::from(url),
            options: String::from(options),
            ..StoreOptions::default()
        };
        let message = options.check().unwrap_err().to_string();
        assert!(message.contains(expected), "{message}");
        assert!(!message.contains("hunter2"), "{message}");
    }
}

#[test]
fn errors_do_not_reveal_the_credentials_in_a_url() {
    let options = StoreOptions {
        url: String::from("file:///objects"),
        ..StoreOptions::default()
    };
    let client = crate::client::Client::new(&options, &Vec::new()).unwrap();
    let error =
        std::io::Error::other("POST https://user:hunter2@sts/?WebIdentityToken=hunter2 failed");
    assert_eq!(
        client.redact(&error),
        "POST https://[redacted]@sts/?[redacted] failed"
    );
}

#[tokio::test]
async fn comparison_detects_any_difference() {
    let (store, _directory) = open("comparison");
    let start = Bytes::from(vec![7; 300_000]);
    let ending_with = |end: &'static str| vec![start.clone(), Bytes::new(), Bytes::from(end)];
    store.put("a", ending_with("bc")).await.unwrap();
    for end in ["bc", "bd", "b", "bcd"] {
        assert_eq!(store.compare("a", ending_with(end)).await, Ok(end == "bc"));
    }
    assert_eq!(store.compare("b", Vec::new()).await, Err(Error::NotFound));
}

/// Serves credentials that last for `minutes` and have that number in their key id. Fails all other requests.
fn serve_credentials(minutes: Arc<AtomicU64>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = String::from_iter(lines.take_while(|line| !line.is_empty()));
            let is_known = head.starts_with("GET /credentials ");
            let status = if is_known { 200 } else { 403 };
            let minutes = minutes.load(Ordering::Relaxed);
            let expiry = jiff::Timestamp::now() + Duration::from_mins(minutes);
            let _ = write!(
                stream,
                "HTTP/1.1 {status} \r\nconnection: close\r\n\r\n{{\"AccessKeyId\": \"KEY{minutes}\", \
                 \"SecretAccessKey\": \"s\", \"Token\": \"t\", \"Expiration\": \"{expiry}\"}}"
            );
        }
    });
    url
}

#[tokio::test]
async fn presigned_url_does_not_outlive_its_credentials() {
    let (_, directory) = open("presigning");
    let token = directory.0.join("token");
    fs::write(&token, "token").unwrap();
    let minutes = Arc::new(AtomicU64::new(10));
    let server = serve_credentials(Arc::clone(&minutes));
    let options = StoreOptions {
        url: String::from("s3://bucket"),
        options: format!(
            "endpoint={server},container_credentials_full_uri={server}/credentials,container_authorization_token_file={}",
            token.display()
        ),
        ..StoreOptions::default()
    };
    let store = Store::open(options).unwrap();
    (store.client().has_passed_probe).store(true, Ordering::Relaxed);
    let get = |minutes| store.presign_get("a", Duration::from_mins(minutes));
    let put = |minutes| store.presign_put("a", 1, [0; 32], Duration::from_mins(minutes));
    assert!(get(2).await.unwrap().contains("=KEY10"));

    minutes.store(60, Ordering::Relaxed);
    assert!(get(2).await.unwrap().contains("=KEY10"), "they are cached");
    assert!(get(15).await.unwrap().contains("=KEY60"));
    assert!(put(15).await.unwrap().0.contains("=KEY60"));
    assert_eq!((get(90).await, put(90).await), (None, None));
}

#[test]
fn session_token_of_unknown_expiry_signs_no_urls() {
    let options = StoreOptions {
        url: String::from("s3://bucket"),
        ..StoreOptions::default()
    };
    let presigns = |keys: &[&str]| {
        let entries = keys.iter().map(|key| (String::from(*key), "1".into()));
        let mut entries = Vec::from_iter(entries);
        entries.push(("endpoint".into(), "http://127.0.0.1:1".into()));
        let client = crate::client::Client::new(&options, &entries).unwrap();
        client.presigner.is_some()
    };
    assert!(presigns(&["access_key_id", "secret_access_key"]));
    assert!(!presigns(&["access_key_id", "secret_access_key", "token"]));
}
