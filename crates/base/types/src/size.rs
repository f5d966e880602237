//! Sizes in messages.

/// Formats a byte count with a binary unit: `1.50 GiB`.
pub fn rounded_bytes(count: u64) -> String {
    let units = [(50, "PiB"), (40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    match units.into_iter().find(|&(shift, _): &(u32, &str)| count >> shift > 0) {
        Some((shift, unit)) => {
            let hundredths = (u128::from(count) * 100) >> shift;
            format!("{}.{:02} {unit}", hundredths / 100, hundredths % 100)
        }
        None => format!("{count} B"),
    }
}
