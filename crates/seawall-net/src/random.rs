//! Cryptographically secure random bytes from the operating system, for secrets and unique names.

use crate::fault::Fault;

/// Returns `N` random bytes. Blocks only during early boot, until the kernel's generator is seeded.
///
/// # Errors
/// The operating system's generator is unavailable.
pub fn bytes<const N: usize>() -> Result<[u8; N], Fault> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| Fault::new(format!("cannot get random bytes: {error}")))?;
    Ok(bytes)
}

/// Returns 128 random bits as 32 hexadecimal digits.
///
/// # Errors
/// As for [`bytes()`].
pub fn hex_id() -> Result<String, Fault> {
    Ok(format!("{:032x}", u128::from_be_bytes(bytes()?)))
}

#[cfg(test)]
mod tests {
    #[test]
    fn ids_have_32_digits_and_differ() {
        let (first, second) = (super::hex_id().unwrap(), super::hex_id().unwrap());
        assert_eq!(first.len(), 32);
        assert_ne!(first, second);
    }
}
