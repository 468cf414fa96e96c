//! Replication messages, sent directly between the cores that own the replicas.
//!
//! A frame consists of its length (4 bytes, excluding this field), the header length (4 bytes), the
//! header, and a payload. The payload contains record batches or a producer table and is passed
//! through unmodified. Integers are little-endian.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use corelog_engine::ids::{
    BrokerId, CoreIndex, LeaderEpoch, LogId, Offset, PartitionId, PartitionIndex, TopicId,
};
use corelog_engine::limits::{BATCH_BYTES_MAX, HISTORY_ENTRIES_MAX};
use corelog_engine::log::{EpochStart, Preceding};
use corelog_engine::partition::protocol::{
    Acknowledge, Append, CompactionProgress, CoreAddress, Diverge, LinkMessage, PeerBody,
    PeerMessage, Quiesce, Reset,
};
use corelog_engine::time::Monotonic;
use rkyv::api::high::to_bytes_in;
use rkyv::rancor::Error;
use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize};

use super::CodecError;

/// Maximum frame size, in bytes. Fits an append that ends with a maximum-size batch, or a large
/// producer table.
pub const FRAME_BYTES_MAX: usize = 4 * BATCH_BYTES_MAX;

/// Size of a frame's length prefix, in bytes.
pub const LENGTH_BYTES: usize = 4;

/// Maximum header size, in bytes. Fits a full epoch history.
const HEADER_BYTES_MAX: usize = 1_024 + 16 * HISTORY_ENTRIES_MAX;

// A frame holds a producer table, a forwarded publish, or a forwarded response that one batch takes above its limit.
const _: () = {
    use corelog_engine::limits;
    let payload_bytes = FRAME_BYTES_MAX - HEADER_BYTES_MAX;
    assert!(payload_bytes > corelog_engine::producer::SNAPSHOT_BYTES_MAX);
    assert!(payload_bytes > limits::FRAME_BYTES_MAX);
    assert!(payload_bytes > limits::FETCH_BYTES_MAX + BATCH_BYTES_MAX);
};

/// The headers of many frames share a buffer of this size.
const HEADERS_BUFFER_BYTES: usize = 4 << 10;

/// A topic id and a partition number. Ids are little-endian integers, because rkyv converts an array one byte at a time.
type WirePartitionId = (u128, u32);

fn partition_to_wire(partition: PartitionId) -> WirePartitionId {
    (
        u128::from_le_bytes(partition.topic.0),
        partition.partition.0,
    )
}

fn partition_from_wire((topic, index): WirePartitionId) -> PartitionId {
    PartitionId {
        topic: TopicId(topic.to_le_bytes()),
        partition: PartitionIndex(index),
    }
}

#[derive(Archive, Serialize, Deserialize)]
struct Header {
    partition: WirePartitionId,
    from: u128,
    to: u128,
    body: WireBody,
}

#[derive(Archive, Serialize, Deserialize)]
struct OffsetAndEpoch {
    offset: u64,
    epoch: Option<u32>,
}

#[derive(Archive, Serialize, Deserialize)]
enum WireBody {
    Append {
        epoch: u32,
        preceding: OffsetAndEpoch,
        history: Vec<(u32, u64)>,
        append_time_ms: u64,
        window_start: u64,
        log_start_offset: OffsetAndEpoch,
        high_watermark: u64,
        sent_at: u64,
    },
    Acknowledge {
        epoch: u32,
        history_epoch: Option<u32>,
        end: u64,
        sent_at: u64,
        has_consumers: bool,
        lacks_space: bool,
    },
    Diverge {
        epoch: u32,
        last_epoch: Option<u32>,
        end: u64,
        rejected_offset: u64,
        sent_at: u64,
        lacks_space: bool,
    },
    Stale {
        promised: u32,
    },
    RepairRequest {
        offset: u64,
    },
    RepairResponse,
    Reset {
        epoch: u32,
        log_start_offset: OffsetAndEpoch,
        history: Vec<(u32, u64)>,
        append_time_ms: u64,
        sent_at: u64,
    },
    Compaction {
        epoch: u32,
        clean_offset: u64,
        target: u64,
        horizon: u64,
    },
    CopyRequest {
        offset: u64,
    },
    CopyResponse {
        clean_offset: u64,
    },
    Quiesce(WireQuiesce),
    Quiesced(WireQuiesce),
    Link {
        broker: u32,
        core: u16,
        generation: u64,
        sent_at: u64,
        responds_to: Option<u64>,
    },
}

#[derive(Archive, Serialize, Deserialize)]
struct WireQuiesce {
    epoch: u32,
    start: u64,
    end: u64,
    generation: u64,
    sent_at: u64,
}

fn quiesce_to_wire(quiesce: Quiesce) -> WireQuiesce {
    WireQuiesce {
        epoch: quiesce.epoch.0,
        start: quiesce.start.0,
        end: quiesce.end.0,
        generation: quiesce.generation,
        sent_at: quiesce.sent_at.0,
    }
}

fn quiesce_from_wire(wire: &WireQuiesce) -> Quiesce {
    Quiesce {
        epoch: LeaderEpoch(wire.epoch),
        start: Offset(wire.start),
        end: Offset(wire.end),
        generation: wire.generation,
        sent_at: Monotonic(wire.sent_at),
    }
}

fn preceding_to_wire(preceding: Preceding) -> OffsetAndEpoch {
    OffsetAndEpoch {
        offset: preceding.offset.0,
        epoch: preceding.epoch.map(|epoch| epoch.0),
    }
}

fn preceding_from_wire(point: &OffsetAndEpoch) -> Preceding {
    Preceding {
        offset: Offset(point.offset),
        epoch: point.epoch.map(LeaderEpoch),
    }
}

fn history_to_wire(history: &[EpochStart]) -> Vec<(u32, u64)> {
    let entry = |start: &EpochStart| (start.epoch.0, start.first_offset.0);
    history.iter().map(entry).collect()
}

fn history_from_wire(entries: &[(u32, u64)]) -> Vec<EpochStart> {
    let entry = |(raw, first): &(u32, u64)| EpochStart {
        epoch: LeaderEpoch(*raw),
        first_offset: Offset(*first),
    };
    entries.iter().map(entry).collect()
}

/// The frames of one write to a connection.
#[derive(Debug, Default)]
pub struct Frames {
    parts: Vec<Bytes>,
    /// The bytes that follow `parts`.
    buffer: BytesMut,
    header: AlignedVec,
    bytes: usize,
}

impl Frames {
    /// Adds a message as a frame.
    ///
    /// # Errors
    /// [`CodecError`] if the frame or its header exceeds the size limit. Nothing is added then.
    pub fn push(&mut self, message: PeerMessage) -> Result<(), CodecError> {
        let (body, payload) = split_body(message.body);
        let header = Header {
            partition: partition_to_wire(message.partition),
            from: u128::from_le_bytes(message.from.0),
            to: u128::from_le_bytes(message.to.0),
            body,
        };
        self.header.clear();
        to_bytes_in::<_, Error>(&header, &mut self.header).map_err(CodecError::new)?;
        let payload_bytes: usize = payload.iter().map(Bytes::len).sum();
        let length = LENGTH_BYTES + self.header.len() + payload_bytes;
        if length > FRAME_BYTES_MAX || self.header.len() > HEADER_BYTES_MAX {
            return Err(CodecError::new(format_args!(
                "frame of {length} bytes exceeds the frame or header size limit"
            )));
        }
        self.bytes += LENGTH_BYTES + length;
        if self.buffer.capacity() - self.buffer.len() < 2 * LENGTH_BYTES + self.header.len() {
            self.buffer.reserve(HEADERS_BUFFER_BYTES);
        }
        self.buffer.put_u32_le(length as u32);
        self.buffer.put_u32_le(self.header.len() as u32);
        self.buffer.put_slice(&self.header);
        if !payload.is_empty() {
            self.parts.push(self.buffer.split().freeze());
            self.parts.extend(payload);
        }
        Ok(())
    }

    /// The total size of the frames, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Removes all frames. The returned buffers must be written in order.
    pub fn take(&mut self) -> Vec<Bytes> {
        self.bytes = 0;
        self.parts.push(self.buffer.split().freeze());
        self.parts.retain(|part| !part.is_empty());
        std::mem::take(&mut self.parts)
    }
}

/// Splits a message body into its header fields and its payload.
fn split_body(body: PeerBody) -> (WireBody, Vec<Bytes>) {
    let header = match body {
        PeerBody::Append(append) => {
            let header = WireBody::Append {
                epoch: append.epoch.0,
                preceding: preceding_to_wire(append.preceding),
                history: history_to_wire(&append.history),
                append_time_ms: append.append_time_ms,
                window_start: append.window_start.0,
                log_start_offset: preceding_to_wire(append.log_start_offset),
                high_watermark: append.high_watermark.0,
                sent_at: append.sent_at.0,
            };
            return (header, append.batches);
        }
        PeerBody::Reset(reset) => {
            let header = WireBody::Reset {
                epoch: reset.epoch.0,
                log_start_offset: preceding_to_wire(reset.log_start_offset),
                history: history_to_wire(&reset.history),
                append_time_ms: reset.append_time_ms,
                sent_at: reset.sent_at.0,
            };
            return (header, vec![reset.producers]);
        }
        PeerBody::RepairResponse { batch } => return (WireBody::RepairResponse, vec![batch]),
        PeerBody::Acknowledge(response) => WireBody::Acknowledge {
            epoch: response.epoch.0,
            history_epoch: response.history_epoch.map(|epoch| epoch.0),
            end: response.end.0,
            sent_at: response.sent_at.0,
            has_consumers: response.has_consumers,
            lacks_space: response.lacks_space,
        },
        PeerBody::Diverge(response) => WireBody::Diverge {
            epoch: response.epoch.0,
            last_epoch: response.last_epoch.map(|epoch| epoch.0),
            end: response.end.0,
            rejected_offset: response.rejected_offset.0,
            sent_at: response.sent_at.0,
            lacks_space: response.lacks_space,
        },
        PeerBody::StaleEpoch { promised } => WireBody::Stale {
            promised: promised.0,
        },
        PeerBody::RepairRequest { offset } => WireBody::RepairRequest { offset: offset.0 },
        PeerBody::Compaction(progress) => WireBody::Compaction {
            epoch: progress.epoch.0,
            clean_offset: progress.clean_offset.0,
            target: progress.target.0,
            horizon: progress.horizon.0,
        },
        PeerBody::Quiesce(request) => WireBody::Quiesce(quiesce_to_wire(request)),
        PeerBody::Quiesced(response) => WireBody::Quiesced(quiesce_to_wire(response)),
        PeerBody::Link(message) => WireBody::Link {
            broker: message.from.broker.0,
            core: message.from.core.0,
            generation: message.generation,
            sent_at: message.sent_at.0,
            responds_to: message.responds_to,
        },
        PeerBody::CopyRequest { offset } => WireBody::CopyRequest { offset: offset.0 },
        PeerBody::CopyResponse {
            clean_offset: Offset(clean_offset),
            batches,
        } => {
            return (WireBody::CopyResponse { clean_offset }, vec![batches]);
        }
    };
    (header, Vec::new())
}

/// Decodes the length prefix at the start of `bytes`. Returns `None` if the prefix is incomplete.
///
/// # Errors
/// [`CodecError`] if the length exceeds [`FRAME_BYTES_MAX`].
pub fn frame_length(bytes: &[u8]) -> Result<Option<usize>, CodecError> {
    let Some(length) = bytes.first_chunk::<LENGTH_BYTES>() else {
        return Ok(None);
    };
    match u32::from_le_bytes(*length) as usize {
        length if length <= FRAME_BYTES_MAX => Ok(Some(length)),
        length => Err(CodecError::new(format_args!(
            "frame of {length} bytes exceeds the limit of {FRAME_BYTES_MAX} bytes"
        ))),
    }
}

/// Decodes a frame whose length prefix has been removed.
///
/// # Errors
/// [`CodecError`] if the frame is malformed.
pub fn decode(mut frame: Bytes) -> Result<PeerMessage, CodecError> {
    let header_bytes = frame.try_get_u32_le().map_err(CodecError::new)? as usize;
    if header_bytes > frame.len().min(HEADER_BYTES_MAX) {
        return Err(CodecError::new(
            "header length exceeds the frame length or the header size limit",
        ));
    }
    let header =
        rkyv::from_bytes::<Header, Error>(&frame[..header_bytes]).map_err(CodecError::new)?;
    frame.advance(header_bytes);
    Ok(PeerMessage {
        partition: partition_from_wire(header.partition),
        from: LogId(header.from.to_le_bytes()),
        to: LogId(header.to.to_le_bytes()),
        body: assemble_body(header.body, frame),
    })
}

fn assemble_body(header: WireBody, payload: Bytes) -> PeerBody {
    match header {
        WireBody::Append {
            epoch: raw,
            preceding: previous,
            history: entries,
            append_time_ms,
            window_start,
            log_start_offset,
            high_watermark,
            sent_at,
        } => PeerBody::Append(Append {
            epoch: LeaderEpoch(raw),
            preceding: preceding_from_wire(&previous),
            history: history_from_wire(&entries),
            append_time_ms,
            window_start: Offset(window_start),
            log_start_offset: preceding_from_wire(&log_start_offset),
            high_watermark: Offset(high_watermark),
            sent_at: Monotonic(sent_at),
            batches: if payload.is_empty() {
                Vec::new()
            } else {
                vec![payload]
            },
        }),
        WireBody::Acknowledge {
            epoch: raw,
            history_epoch,
            end,
            sent_at,
            has_consumers,
            lacks_space,
        } => PeerBody::Acknowledge(Acknowledge {
            epoch: LeaderEpoch(raw),
            history_epoch: history_epoch.map(LeaderEpoch),
            end: Offset(end),
            sent_at: Monotonic(sent_at),
            has_consumers,
            lacks_space,
        }),
        WireBody::Diverge {
            epoch: raw,
            last_epoch,
            end,
            rejected_offset,
            sent_at,
            lacks_space,
        } => PeerBody::Diverge(Diverge {
            epoch: LeaderEpoch(raw),
            last_epoch: last_epoch.map(LeaderEpoch),
            end: Offset(end),
            rejected_offset: Offset(rejected_offset),
            sent_at: Monotonic(sent_at),
            lacks_space,
        }),
        WireBody::Stale { promised } => PeerBody::StaleEpoch {
            promised: LeaderEpoch(promised),
        },
        WireBody::RepairRequest { offset: raw } => PeerBody::RepairRequest {
            offset: Offset(raw),
        },
        WireBody::RepairResponse => PeerBody::RepairResponse { batch: payload },
        WireBody::Compaction {
            epoch,
            clean_offset,
            target,
            horizon,
        } => PeerBody::Compaction(CompactionProgress {
            epoch: LeaderEpoch(epoch),
            clean_offset: Offset(clean_offset),
            target: Offset(target),
            horizon: Offset(horizon),
        }),
        WireBody::Quiesce(request) => PeerBody::Quiesce(quiesce_from_wire(&request)),
        WireBody::Quiesced(response) => PeerBody::Quiesced(quiesce_from_wire(&response)),
        WireBody::Link {
            broker,
            core,
            generation,
            sent_at,
            responds_to,
        } => PeerBody::Link(LinkMessage {
            from: CoreAddress {
                broker: BrokerId(broker),
                core: CoreIndex(core),
            },
            generation,
            sent_at: Monotonic(sent_at),
            responds_to,
        }),
        WireBody::CopyRequest { offset } => PeerBody::CopyRequest {
            offset: Offset(offset),
        },
        WireBody::CopyResponse { clean_offset } => PeerBody::CopyResponse {
            clean_offset: Offset(clean_offset),
            batches: payload,
        },
        WireBody::Reset {
            epoch: raw,
            log_start_offset,
            history: entries,
            append_time_ms,
            sent_at,
        } => PeerBody::Reset(Reset {
            epoch: LeaderEpoch(raw),
            log_start_offset: preceding_from_wire(&log_start_offset),
            history: history_from_wire(&entries),
            producers: payload,
            append_time_ms,
            sent_at: Monotonic(sent_at),
        }),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
pub(super) mod tests {
    use super::*;

    pub fn messages() -> Vec<PeerMessage> {
        let previous = Preceding {
            offset: Offset(70),
            epoch: Some(LeaderEpoch(3)),
        };
        let history = vec![
            EpochStart {
                epoch: LeaderEpoch(3),
                first_offset: Offset(50),
            },
            EpochStart {
                epoch: LeaderEpoch(5),
                first_offset: Offset(i64::MAX as u64),
            },
        ];
        let quiesce = Quiesce {
            epoch: LeaderEpoch(5),
            start: Offset(6),
            end: Offset(7),
            generation: 8,
            sent_at: Monotonic(9),
        };
        let bodies = [
            PeerBody::Append(Append {
                epoch: LeaderEpoch(5),
                preceding: previous,
                history: history.clone(),
                append_time_ms: 8,
                window_start: Offset(10),
                log_start_offset: Preceding::default(),
                high_watermark: Offset(60),
                sent_at: Monotonic(9),
                batches: vec![Bytes::from_static(b"batch")],
            }),
            PeerBody::Acknowledge(Acknowledge {
                epoch: LeaderEpoch(5),
                history_epoch: None,
                end: Offset(4),
                sent_at: Monotonic(u64::MAX),
                has_consumers: true,
                lacks_space: false,
            }),
            PeerBody::Diverge(Diverge {
                epoch: LeaderEpoch(5),
                last_epoch: Some(LeaderEpoch(1)),
                end: Offset(2),
                rejected_offset: Offset(3),
                sent_at: Monotonic(4),
                lacks_space: true,
            }),
            PeerBody::StaleEpoch {
                promised: LeaderEpoch(7),
            },
            PeerBody::RepairRequest { offset: Offset(8) },
            PeerBody::RepairResponse {
                batch: Bytes::from_static(b"copy"),
            },
            PeerBody::Reset(Reset {
                epoch: LeaderEpoch(5),
                log_start_offset: previous,
                history,
                producers: Bytes::new(),
                append_time_ms: 1,
                sent_at: Monotonic(2),
            }),
            PeerBody::Compaction(CompactionProgress {
                epoch: LeaderEpoch(5),
                clean_offset: Offset(8),
                target: Offset(9),
                horizon: Offset(7),
            }),
            PeerBody::CopyRequest { offset: Offset(8) },
            PeerBody::CopyResponse {
                clean_offset: Offset(9),
                batches: Bytes::from_static(b"copy"),
            },
            PeerBody::Quiesce(quiesce),
            PeerBody::Quiesced(quiesce),
            PeerBody::Link(LinkMessage {
                from: CoreAddress {
                    broker: BrokerId(3),
                    core: CoreIndex(63),
                },
                generation: u64::MAX,
                sent_at: Monotonic(4),
                responds_to: Some(7),
            }),
        ];
        let message = |body| PeerMessage {
            partition: PartitionId {
                topic: TopicId([1; 16]),
                partition: PartitionIndex(2),
            },
            from: LogId([3; 16]),
            to: LogId([4; 16]),
            body,
        };
        bodies.into_iter().map(message).collect()
    }

    pub fn frame(message: &PeerMessage) -> Bytes {
        let mut frames = Frames::default();
        frames.push(message.clone()).unwrap();
        Bytes::from(frames.take().concat())
    }

    #[test]
    fn all_messages_round_trip() {
        let mut sent = messages();
        for mut message in messages() {
            match &mut message.body {
                PeerBody::Append(append) => append.batches = vec![vec![7; 3_000].into()],
                PeerBody::Acknowledge(ack) => ack.lacks_space = true,
                _ => {}
            }
            sent.push(message);
        }
        let mut frames = Frames::default();
        sent.iter()
            .for_each(|message| frames.push(message.clone()).unwrap());
        let bytes = frames.bytes();
        let mut stream = Bytes::from(frames.take().concat());
        assert_eq!(bytes, stream.len());
        for message in sent {
            let length = frame_length(&stream).unwrap().unwrap();
            stream.advance(LENGTH_BYTES);
            assert_eq!(decode(stream.split_to(length)).unwrap(), message);
        }
        assert!(stream.is_empty());
    }

    #[test]
    fn decoding_corrupt_input_does_not_panic() {
        for message in messages() {
            let frame = frame(&message).slice(LENGTH_BYTES..);
            for length in 0..frame.len() {
                let _ = decode(frame.slice(..length));
            }
            for bit in 0..frame.len() * 8 {
                let mut corrupted = frame.to_vec();
                corrupted[bit / 8] ^= 1 << (bit % 8);
                let _ = decode(Bytes::from(corrupted));
            }
        }
        assert!(frame_length(&u32::MAX.to_le_bytes()).is_err());
        assert_eq!(frame_length(&[1, 0, 0]), Ok(None));
    }
}
