//! A disk that completes every request.

use std::collections::BTreeMap;

use corelog_engine::disk::{DiskReply, DiskRequest, FileId, is_journal_directory};

/// The files of one core.
#[derive(Debug, Default)]
pub struct Disk {
    /// `None` if written bytes are dropped. Only the last block of an idle log is read then, whose contents do not matter.
    files: Option<BTreeMap<FileId, Vec<u8>>>,
}

impl Disk {
    /// A disk that returns what was written.
    pub fn with_contents() -> Self {
        Self {
            files: Some(BTreeMap::new()),
        }
    }

    pub fn perform(&mut self, request: &DiskRequest) -> DiskReply {
        match request {
            DiskRequest::List { .. } => return DiskReply::Files(None),
            DiskRequest::Read {
                file,
                position,
                length_bytes,
            } => {
                let stored = self.files.as_ref().and_then(|files| files.get(file));
                let rest = stored.and_then(|bytes| bytes.get(position.get() as usize..));
                let rest = rest.unwrap_or_default();
                let mut bytes = rest[..rest.len().min(*length_bytes)].to_vec();
                bytes.resize(*length_bytes, 0);
                return DiskReply::Bytes(bytes.into());
            }
            DiskRequest::Write {
                file,
                position,
                parts,
            } => self.write(*file, position.get() as usize, parts),
            DiskRequest::Replace { file, content } => {
                self.write(*file, 0, std::slice::from_ref(content))
            }
            _ => {}
        }
        DiskReply::Done
    }

    fn write(&mut self, file: FileId, position: usize, parts: &[bytes::Bytes]) {
        if let Some(files) = &mut self.files
            && !is_journal_directory(&file.partition)
        {
            let bytes = files.entry(file).or_default();
            let end = position + parts.iter().map(|part| part.len()).sum::<usize>();
            if bytes.len() < end {
                bytes.append(&mut vec![0; end - bytes.len()]);
            }
            bytes[position..end].copy_from_slice(&parts.concat());
        }
    }
}
