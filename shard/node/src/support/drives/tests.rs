#![allow(clippy::unwrap_used)]

use super::*;

/// Two drives whose directories do not exist, and the index of the second.
fn two_drives() -> (Drives, DriveIndex) {
    let drive = |path: &str| Drive {
        path: PathBuf::from(path),
        ..Drive::default()
    };
    let members = Members {
        drives: vec![drive("first"), drive("second")],
        generation: 1,
    };
    (
        Drives::new(&members, 1_000),
        DriveIndex::all(2).nth(1).unwrap(),
    )
}

#[tokio::test]
async fn stalled_drive_gets_its_operation_when_it_responds() {
    let (drives, second) = two_drives();
    drives.update(second, |status| status.state = DriveState::Stalled);
    let mut run = std::pin::pin!(drives.run_on_all(|root| {
        if root.ends_with("second") {
            return Err(io::Error::other("reached"));
        }
        Ok(())
    }));
    assert!(futures_lite::future::poll_once(&mut run).await.is_none());
    drives.update(second, |status| status.state = DriveState::Online);
    assert_eq!(run.await.unwrap_err().to_string(), "reached");
}

#[tokio::test]
async fn drive_of_the_object_store_cannot_be_drained() {
    let (drives, second) = two_drives();
    drives.set_store_root(Path::new("second"));
    let error = drives.set_draining(second, true).await.unwrap_err();
    assert!(format!("{error:?}").contains("contains the object store"));
}
