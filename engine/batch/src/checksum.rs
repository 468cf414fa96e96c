//! Computes the CRC-32C of two concatenated byte ranges from their individual CRCs.
//!
//! A CRC is a polynomial over GF(2) modulo the generator, and appending bytes multiplies it by a
//! power of x (the method of zlib's `crc32_combine`). The crc32c crate's `crc32c_combine` uses
//! matrix squaring, which measured slower than recomputing the CRC of a 100 kB batch.

/// The generator of CRC-32C (Castagnoli), lowest power first.
const GENERATOR: u32 = 0x82F6_3B78;

/// The polynomial 1.
const ONE: u32 = 1 << 31;

/// The polynomial x^8, which shifts a CRC by one byte.
const BYTE_SHIFT: u32 = ONE >> 8;

/// The bits of one digit of a length. With this many, the length of a small batch needs no multiplication.
const DIGIT_BITS: u32 = 12;
const DIGITS: usize = 1 << DIGIT_BITS;

/// Shift polynomials for each digit of a length, least significant digit first.
static SHIFT_TABLE: [[u32; DIGITS]; 3] = {
    let mut powers = [[ONE; DIGITS]; 3];
    let mut unit_shift = BYTE_SHIFT;
    let mut place = 0;
    while place < powers.len() {
        let mut digit = 1;
        while digit < DIGITS {
            powers[place][digit] = multiply(unit_shift, powers[place][digit - 1]);
            digit += 1;
        }
        unit_shift = multiply(unit_shift, powers[place][DIGITS - 1]);
        place += 1;
    }
    powers
};

/// The product of each polynomial with terms from x^24 to x^31, and x^8.
const OVERFLOW_TABLE: [u32; 256] = {
    let mut products = [0; 256];
    let mut terms = 0;
    while terms < products.len() {
        let mut product = terms as u32;
        let mut bit = 0;
        while bit < u8::BITS {
            product = (product >> 1) ^ (GENERATOR & (product & 1).wrapping_neg());
            bit += 1;
        }
        products[terms] = product;
        terms += 1;
    }
    products
};

/// Multiplies two polynomials modulo the generator.
#[inline]
const fn multiply(left: u32, right: u32) -> u32 {
    // The lowest power is then in the highest bit.
    let product = multiply_without_carry(left, right) << 1;
    let mut high_terms = product as u32;
    let mut byte = 0;
    while byte < size_of::<u32>() {
        high_terms = (high_terms >> 8) ^ OVERFLOW_TABLE[high_terms as u8 as usize];
        byte += 1;
    }
    (product >> 32) as u32 ^ high_terms
}

/// Uses integer multiplications of every fourth bit. A column then sums at most eight bits, so its carries do not reach the next.
#[inline]
const fn multiply_without_carry(left: u32, right: u32) -> u64 {
    const EVERY_FOURTH: u64 = 0x1111_1111_1111_1111;
    let mut product = 0;
    let mut column = 0;
    while column < 4 {
        let mut sum = 0;
        let mut bit = 0;
        while bit < 4 {
            let left_bits = left as u64 & (EVERY_FOURTH << bit);
            let right_bits = right as u64 & (EVERY_FOURTH << ((column + 4 - bit) % 4));
            sum ^= left_bits.wrapping_mul(right_bits);
            bit += 1;
        }
        product |= sum & (EVERY_FOURTH << column);
        column += 1;
    }
    product
}

/// The factor that shifts a CRC-32C past a given number of bytes. Reuse it when many ranges have
/// the same length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CrcShift(u32);

impl CrcShift {
    /// Computes the shift for a range of length `bytes`.
    ///
    /// # Panics
    /// If the length is 4 GiB or more.
    #[inline(always)]
    pub fn for_length(bytes: usize) -> Self {
        assert!(
            bytes < 1 << 32,
            "CRC shift of {bytes} bytes must be below 4 GiB"
        );
        let [lowest, others @ ..] = &SHIFT_TABLE;
        let mut power = lowest[bytes % DIGITS];
        let mut higher = bytes >> DIGIT_BITS;
        for powers in others {
            if higher == 0 {
                break;
            }
            power = multiply(powers[higher % DIGITS], power);
            higher >>= DIGIT_BITS;
        }
        Self(power)
    }

    /// Returns the CRC-32C of a range with CRC `first` followed by a range with CRC `second`. The
    /// second range must have the length that this shift was computed for.
    #[inline]
    pub fn combine(self, first: u32, second: u32) -> u32 {
        multiply(self.0, first) ^ second
    }
}

#[cfg(test)]
mod tests {
    use super::CrcShift;

    #[test]
    fn combined_crc_equals_crc_of_concatenation() {
        let bytes: Vec<u8> = (0..300_000_u32).map(|at| ((at * 31) >> 3) as u8).collect();
        for split in [0, 1, 7, 61, 4_096, 99_999, 299_999, 300_000] {
            let (first, second) = bytes.split_at(split);
            let combined = CrcShift::for_length(second.len())
                .combine(crc32c::crc32c(first), crc32c::crc32c(second));
            assert_eq!(combined, crc32c::crc32c(&bytes));
        }
    }
}
