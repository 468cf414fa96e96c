//! Input mutations that tend to expose decoder bugs.

use corelog_harness::power_cut::rng::SplitMix64;

/// Maximum size of a mutated input.
pub const INPUT_BYTES_MAX: usize = 64 << 10;

/// Edge cases for lengths, counts and offsets.
const BOUNDARY_VALUES: [i64; 20] = [
    0,
    1,
    2,
    -1,
    -2,
    0x7f,
    0x80,
    0xff,
    0x7fff,
    0x8000,
    0xffff,
    0x7fff_ffff,
    0x8000_0000,
    0xffff_ffff,
    i64::MAX,
    i64::MIN,
    i64::MAX - 1,
    1_000_000_000,
    61,
    4096,
];

/// Edge cases for unsigned and zigzag varints.
const VARINTS: [&[u8]; 8] = [
    &[0x00],
    &[0x01],
    &[0xff, 0xff, 0xff, 0xff, 0x0f],
    &[0xfe, 0xff, 0xff, 0xff, 0x0f],
    &[0x80, 0x94, 0xeb, 0xdc, 0x03],
    &[0x80, 0xa8, 0xd6, 0xb9, 0x07],
    &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01],
    &[0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80],
];

/// Returns a mutated copy of a random input from `corpus`.
pub fn mutate(corpus: &[Vec<u8>], dictionary: &[&[u8]], rng: &mut SplitMix64) -> Vec<u8> {
    let mut input = pick(corpus, rng).cloned().unwrap_or_default();
    let mut mutation_count = 1 + rng.below(3);
    if rng.below(8) == 0 {
        mutation_count += rng.below(24);
    }
    for _ in 0..mutation_count {
        mutate_once(&mut input, corpus, dictionary, rng);
    }
    input.truncate(INPUT_BYTES_MAX);
    input
}

fn mutate_once(
    input: &mut Vec<u8>,
    corpus: &[Vec<u8>],
    dictionary: &[&[u8]],
    rng: &mut SplitMix64,
) {
    match rng.below(12) {
        0 | 1 => flip_bit(input, rng),
        2 => overwrite(input, &[rng.next_u64() as u8], rng),
        3 | 4 => overwrite_number(input, rng),
        5 => overwrite(input, pick(&VARINTS, rng).unwrap_or(&VARINTS[0]), rng),
        6 => add_to_byte(input, rng),
        7 => {
            let length = below(input.len() + 1, rng);
            input.truncate(length);
        }
        8 => splice(input, corpus, rng),
        9 => repeat(input, rng),
        10 => drop(input.drain(range(input.len(), rng))),
        _ => match pick(dictionary, rng) {
            Some(chunk) if rng.below(2) == 0 => insert(input, chunk, rng),
            Some(chunk) => overwrite(input, chunk, rng),
            None => insert(input, &rng.next_u64().to_le_bytes(), rng),
        },
    }
}

fn below(bound: usize, rng: &mut SplitMix64) -> usize {
    rng.below(bound.max(1) as u64) as usize
}

fn pick<'a, T>(from: &'a [T], rng: &mut SplitMix64) -> Option<&'a T> {
    from.get(below(from.len(), rng))
}

/// Returns a random range, usually a short one.
fn range(length: usize, rng: &mut SplitMix64) -> std::ops::Range<usize> {
    let start = below(length, rng).min(length);
    let length_max = if rng.below(4) == 0 { length } else { 16 };
    let end = start + below(length_max + 1, rng);
    start..end.min(length)
}

fn flip_bit(input: &mut [u8], rng: &mut SplitMix64) {
    let position = below(input.len(), rng);
    if let Some(byte) = input.get_mut(position) {
        *byte ^= 1 << rng.below(8);
    }
}

fn add_to_byte(input: &mut [u8], rng: &mut SplitMix64) {
    let position = below(input.len(), rng);
    if let Some(byte) = input.get_mut(position) {
        *byte = byte.wrapping_add(rng.below(9) as u8).wrapping_sub(4);
    }
}

fn overwrite(input: &mut [u8], chunk: &[u8], rng: &mut SplitMix64) {
    let position = below(input.len(), rng);
    for (byte, new) in input.iter_mut().skip(position).zip(chunk) {
        *byte = *new;
    }
}

fn overwrite_number(input: &mut [u8], rng: &mut SplitMix64) {
    let number = match rng.below(4) {
        0 => input.len() as i64 + rng.below(5) as i64 - 2,
        _ => *pick(&BOUNDARY_VALUES, rng).unwrap_or(&0),
    };
    let width = 1 << rng.below(4);
    let mut bytes = number.to_be_bytes()[8 - width..].to_vec();
    if rng.below(4) == 0 {
        bytes.reverse();
    }
    overwrite(input, &bytes, rng);
}

fn splice(input: &mut Vec<u8>, corpus: &[Vec<u8>], rng: &mut SplitMix64) {
    let Some(other) = pick(corpus, rng) else {
        return;
    };
    let prefix_length = below(input.len() + 1, rng);
    let from = below(other.len() + 1, rng);
    input.truncate(prefix_length);
    input.extend_from_slice(other.get(from..).unwrap_or_default());
}

fn repeat(input: &mut Vec<u8>, rng: &mut SplitMix64) {
    let range = range(input.len(), rng);
    let position = range.end;
    let chunk = input.get(range).unwrap_or_default().to_vec();
    let times = 1 + below(if rng.below(8) == 0 { 1_000 } else { 4 }, rng);
    if chunk.len() * times > INPUT_BYTES_MAX {
        return;
    }
    let tail = input.split_off(position.min(input.len()));
    input.extend_from_slice(&chunk.repeat(times));
    input.extend_from_slice(&tail);
}

fn insert(input: &mut Vec<u8>, chunk: &[u8], rng: &mut SplitMix64) {
    let tail = input.split_off(below(input.len() + 1, rng));
    input.extend_from_slice(chunk);
    input.extend_from_slice(&tail);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutations_are_deterministic_and_bounded() {
        let corpus = [
            b"some bytes to begin with".to_vec(),
            vec![7; 1_000],
            Vec::new(),
        ];
        let inputs = |seed| {
            let mut rng = SplitMix64::new(seed);
            let inputs: Vec<_> = (0..2_000)
                .map(|_| mutate(&corpus, &[b"word"], &mut rng))
                .collect();
            inputs
        };
        let first = inputs(3);
        assert_eq!(first, inputs(3));
        assert_ne!(first, inputs(4));
        assert!(first.iter().all(|input| input.len() <= INPUT_BYTES_MAX));
    }
}
