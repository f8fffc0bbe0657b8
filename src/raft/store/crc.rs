//! CRC-32 as in zlib (ISO 3309).

/// Extends the running checksum `crc` with `bytes`. Pass zero to start a new checksum.
pub(super) fn crc32(crc: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(crc);
    hasher.update(bytes);
    hasher.finalize()
}

/// Returns `bytes` prefixed with their checksum.
pub(super) fn seal(bytes: &[u8]) -> Vec<u8> {
    let mut sealed = crc32(0, bytes).to_le_bytes().to_vec();
    sealed.extend_from_slice(bytes);
    sealed
}

/// Verifies and strips the checksum that [`seal`] added. Returns `None` if the checksum does not match.
pub(super) fn unseal(sealed: &[u8]) -> Option<&[u8]> {
    let (crc, bytes) = sealed.split_first_chunk()?;
    (u32::from_le_bytes(*crc) == crc32(0, bytes)).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crc32_matches_the_check_value() {
        // The check value comes from https://reveng.sourceforge.io/crc-catalogue/17plus.htm
        assert_eq!(crc32(0, b"123456789"), 0xcbf4_3926);
        assert_eq!(crc32(crc32(0, b"1234"), b"56789"), 0xcbf4_3926);
    }

    #[test]
    fn any_flipped_bit_breaks_the_seal() {
        let sealed = seal(b"what must not change");
        assert_eq!(unseal(&sealed), Some(&b"what must not change"[..]));
        for bit in 0..sealed.len() * 8 {
            let mut bad = sealed.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(unseal(&bad), None, "bit {bit}");
        }
        assert_eq!(unseal(b"abc"), None);
    }
}
