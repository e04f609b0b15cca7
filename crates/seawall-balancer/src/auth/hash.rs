//! The password hashes of `htpasswd` and `openssl passwd`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use sha_crypt::{Params, PasswordHashRef, PasswordVerifier, ShaCrypt};
use subtle::ConstantTimeEq;

/// Each takes several seconds. The first is also the most that `htpasswd` writes.
const BCRYPT_COST_MAX: u32 = 17;
const SHA_ROUNDS_MAX: u32 = 10_000_000;
const CRYPT_ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

pub(super) enum Hash {
    Bcrypt(String),
    ShaCrypt(String),
    Md5Crypt { magic: String, salt: String, checksum: String },
    Sha1(Vec<u8>),
}

impl Hash {
    /// `None` for an unknown scheme, a malformed hash or an excessive cost.
    pub(super) fn parse(text: &str) -> Option<Hash> {
        if let Some(encoded) = text.strip_prefix("{SHA}") {
            return STANDARD.decode(encoded).ok().filter(|bytes| bytes.len() == 20).map(Hash::Sha1);
        }

        let fields: Vec<&str> = text.strip_prefix('$')?.split('$').collect();
        let sha_crypt = |id: &str, rounds: u32, checksum: &str| {
            let len = if id == "5" { 43 } else { 86 };
            let is_valid = checksum.len() == len
                && (Params::ROUNDS_MIN..=SHA_ROUNDS_MAX).contains(&rounds)
                && PasswordHashRef::new(text).is_ok();
            is_valid.then(|| Hash::ShaCrypt(text.to_owned()))
        };
        match fields[..] {
            ["2a" | "2b" | "2y", ..] => {
                let cost = text.parse::<bcrypt::HashParts>().ok()?.get_cost();
                (4..=BCRYPT_COST_MAX).contains(&cost).then(|| Hash::Bcrypt(text.to_owned()))
            }
            [id @ ("5" | "6"), _salt, checksum] => sha_crypt(id, Params::RECOMMENDED_ROUNDS, checksum),
            [id @ ("5" | "6"), rounds, _salt, checksum] => {
                sha_crypt(id, rounds.strip_prefix("rounds=")?.parse().ok()?, checksum)
            }
            [id @ ("apr1" | "1"), salt, checksum] if salt.len() <= 8 && checksum.len() == 22 => {
                Some(Hash::Md5Crypt {
                    magic: format!("${id}$"),
                    salt: salt.to_owned(),
                    checksum: checksum.to_owned(),
                })
            }
            _ => None,
        }
    }

    /// Slow by design, so not for an event loop.
    pub(super) fn verify(&self, password: &[u8]) -> bool {
        match self {
            Hash::Bcrypt(hash) => bcrypt::verify(password, hash).unwrap_or(false),
            Hash::ShaCrypt(hash) => ShaCrypt::default().verify_password(password, hash.as_str()).is_ok(),
            Hash::Md5Crypt { magic, salt, checksum } => {
                let actual = encode_md5_crypt(md5_crypt(password, magic.as_bytes(), salt.as_bytes()));
                actual.as_slice().ct_eq(checksum.as_bytes()).into()
            }
            Hash::Sha1(expected) => {
                expected.as_slice().ct_eq(digest(&SHA1_FOR_LEGACY_USE_ONLY, password).as_ref()).into()
            }
        }
    }
}

/// MD5-crypt, which is `htpasswd`'s default with the magic string `$apr1$`.
fn md5_crypt(password: &[u8], magic: &[u8], salt: &[u8]) -> [u8; 16] {
    let sum_of = |parts: &[&[u8]]| -> [u8; 16] { Md5::digest(parts.concat()).into() };

    let alternate = sum_of(&[password, salt, password]);
    let mut tail: Vec<u8> = alternate.into_iter().cycle().take(password.len()).collect();
    let mut bits = password.len();
    while bits > 0 {
        tail.push(if bits & 1 == 1 { 0 } else { password[0] });
        bits >>= 1;
    }

    let mut sum = sum_of(&[password, magic, salt, tail.as_slice()]);
    for round in 0..1000_u32 {
        let mut parts = [sum.as_slice(), salt, password, password];
        if !round.is_multiple_of(2) {
            parts.swap(0, 3);
        }
        if round.is_multiple_of(3) {
            parts[1] = &[];
        }
        if round.is_multiple_of(7) {
            parts[2] = &[];
        }
        sum = sum_of(&parts);
    }
    sum
}

/// The bytes in the scheme's order, six bits at a time from the least significant.
fn encode_md5_crypt(sum: [u8; 16]) -> Vec<u8> {
    const ORDER: [usize; 16] = [12, 6, 0, 13, 7, 1, 14, 8, 2, 15, 9, 3, 5, 10, 4, 11];

    let bits = u128::from_le_bytes(ORDER.map(|i| sum[i]));
    (0..22_u32).map(|i| CRYPT_ALPHABET[((bits >> (6 * i)) & 63) as usize]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_from_openssl_and_libxcrypt_accept_only_their_password() {
        for text in [
            "$apr1$saltsalt$X1.VTZvgn5r359jiGyLkN/",
            "$1$saltsalt$khxwDPcQQvemFXi4ULZ/m/",
            "$5$saltsalt$Ky05egJIV.MgmHixR0/Q775nyCccVnoq6F.8xsDEI90",
            "$5$rounds=1000$salt$VBZVTJc.xemdOHaod2B/uwuZkuXKKIrvgciW5D.SSl6",
            "$6$saltsalt$r6xZGnz/sJeYJvPEHuYcS9RgNkQvQSkH1bQxKp2WZlZq6F/BAS.YCHnk.KaVjPzUStxywLFf2z5u8qSkcKHSR0",
            "$2y$04$abcdefghijklmnopqrstuuI.HSFVOH95goIxKfj8Skikte/MJ9iTS",
            "{SHA}26TJqOq6YuT3IgJ50VlL5IN53RM=",
        ] {
            let hash = Hash::parse(text).unwrap();
            assert!(hash.verify(b"open: sesame, please"), "{text}");
            assert!(!hash.verify(b"open: sesame, pleasE") && !hash.verify(b""), "{text}");
            assert!(Hash::parse(&text[..text.len() - 4]).is_none(), "{text}");
        }
    }

    #[test]
    fn plain_text_des_and_excessive_costs_are_refused() {
        for text in [
            "",
            "{PLAIN}secret",
            "rqXexS6ZhobKA",
            "$2y$31$abcdefghijklmnopqrstuuI.HSFVOH95goIxKfj8Skikte/MJ9iTS",
            "$5$rounds=999999999$salt$VBZVTJc.xemdOHaod2B/uwuZkuXKKIrvgciW5D.SSl6",
        ] {
            assert!(Hash::parse(text).is_none(), "{text}");
        }
    }
}
