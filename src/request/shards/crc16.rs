//! The checksum that determines a key's slot, as in Redis Cluster.

/// CRC16-XMODEM: the polynomial is 0x1021, the initial value is 0, and no bits are reflected.
pub fn crc16(bytes: &[u8]) -> u16 {
    let of = |zeros: usize, byte: u8| TABLES[zeros][usize::from(byte)];
    // The four lookups of a step don't depend on each other, so they run in parallel.
    let (words, rest) = bytes.as_chunks();
    let crc = words.iter().fold(0, |crc: u16, &[a, b, c, d]| {
        of(3, a ^ (crc >> 8) as u8) ^ of(2, b ^ crc as u8) ^ of(1, c) ^ of(0, d)
    });
    rest.iter().fold(crc, |crc, byte| (crc << 8) ^ of(0, byte ^ (crc >> 8) as u8))
}

/// The checksum of each byte, followed by none to three bytes of zero.
static TABLES: [[u16; 256]; 4] = {
    let mut tables = [[0; 256]; 4];
    let mut i = 0;
    while i < 256 {
        let mut crc = (i as u16) << 8;
        let mut bit = 0;
        while bit < 32 {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
            tables[bit / 8][i] = crc;
            bit += 1;
        }
        i += 1;
    }
    tables
};

#[cfg(test)]
mod tests {
    #[test]
    fn the_tables_agree_with_the_definition() {
        let shift = |crc: u16, _| (crc << 1) ^ ((crc >> 15) * 0x1021);
        let bytes: Vec<u8> = (0..2000u32).map(|i| (i * i / 7) as u8).collect();
        let mut crc = 0;
        for (length, &byte) in bytes.iter().enumerate() {
            assert_eq!(super::crc16(&bytes[..length]), crc, "{length} bytes");
            crc = (0..8).fold(crc ^ u16::from(byte) << 8, shift);
        }
    }
}
