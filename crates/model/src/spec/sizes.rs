//! Sizes with a unit, such as `20GiB`, `1.5 G` or `512Mi`.

pub(super) const MIB: u64 = 1 << 20;
pub(super) const GIB: u64 = 1 << 30;

/// The texts that [`bytes`] accepts, and whole numbers, for the JSON schema.
pub(super) const PATTERN: &str = r"^([0-9]+|[0-9]+(\.[0-9]+)? *([KkMmGgTt][Ii]?[Bb]?|[Bb]))$";

/// The number of bytes, which may have a fraction. `G` and `GB` mean GiB, as they do for QEMU and Docker.
pub(super) fn bytes(text: &str) -> Option<f64> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
    let unit: u64 = match unit.trim_start().to_ascii_lowercase().as_str() {
        "b" => 1,
        "k" | "kb" | "ki" | "kib" => 1 << 10,
        "m" | "mb" | "mi" | "mib" => MIB,
        "g" | "gb" | "gi" | "gib" => GIB,
        "t" | "tb" | "ti" | "tib" => 1 << 40,
        _ => return None,
    };
    Some(number.parse::<f64>().ok()? * unit as f64)
}

/// A size as a multiple of `unit` bytes. `None` if that is not a whole number: rounding would give the user another size.
pub(super) fn in_whole_units(text: &str, unit: u64) -> Option<u64> {
    let count = bytes(text)? / unit as f64;
    (count.fract() == 0.0).then_some(count as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_spelling_of_a_size_has_the_same_value() {
        for text in ["20GiB", "20 GiB", "20Gi", "20G", "20g", "20GB", "20gib", "20480MiB", "20.0G", "21474836480B"] {
            assert_eq!(in_whole_units(text, GIB), Some(20), "{text}");
        }
        assert_eq!(in_whole_units("1.5GiB", MIB), Some(1536));
        assert_eq!(in_whole_units("0.5T", GIB), Some(512));
    }

    #[test]
    fn a_size_is_neither_rounded_nor_guessed() {
        for text in ["1.5GiB", "512MiB", "1,5GiB", "-1GiB", "GiB", "20", "20 gigs", "1e3G", "1.2.3G", "20GiB2", ""] {
            assert_eq!(in_whole_units(text, GIB), None, "{text}");
        }
    }
}
