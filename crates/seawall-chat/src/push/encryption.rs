//! Message encryption for Web Push (RFC 8291): one `aes128gcm` record (RFC 8188).

use ring::aead::{AES_128_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::agreement::{self, ECDH_P256, EphemeralPrivateKey, UnparsedPublicKey};
use ring::error::Unspecified;
use ring::hmac::{self, HMAC_SHA256};
use ring::rand::{self, SystemRandom};

const RECORD_BYTES: u32 = 4096;
/// What fits the 4,096 bytes that every push service accepts, after the header, the delimiter and the tag.
const PLAINTEXT_BYTES_MAX: usize = 3993;
const LAST_RECORD_DELIMITER: u8 = 2;

/// The request body. It fails if `ua_public` is not an uncompressed point on P-256, or `plaintext` is too long.
pub(super) fn encrypt(ua_public: &[u8], auth: &[u8], plaintext: &[u8]) -> Result<Vec<u8>, Unspecified> {
    let random = SystemRandom::new();
    let as_private = EphemeralPrivateKey::generate(&ECDH_P256, &random)?;
    let (as_public, salt) = (as_private.compute_public_key()?, rand::generate(&random)?.expose());
    agreement::agree_ephemeral(as_private, &UnparsedPublicKey::new(&ECDH_P256, ua_public), |ecdh_secret| {
        seal(ecdh_secret, ua_public, as_public.as_ref(), auth, salt, plaintext)
    })?
}

fn seal(
    ecdh_secret: &[u8],
    ua_public: &[u8],
    as_public: &[u8],
    auth: &[u8],
    salt: [u8; 16],
    plaintext: &[u8],
) -> Result<Vec<u8>, Unspecified> {
    if plaintext.len() > PLAINTEXT_BYTES_MAX {
        return Err(Unspecified);
    }
    let ikm = hkdf(auth, ecdh_secret, &[b"WebPush: info\0", ua_public, as_public].concat());
    let cek = hkdf(&salt, ikm.as_ref(), b"Content-Encoding: aes128gcm\0");
    let nonce = hkdf(&salt, ikm.as_ref(), b"Content-Encoding: nonce\0");
    let key = LessSafeKey::new(UnboundKey::new(&AES_128_GCM, &cek.as_ref()[..AES_128_GCM.key_len()])?);
    let nonce = Nonce::try_assume_unique_for_key(&nonce.as_ref()[..NONCE_LEN])?;
    let mut record = [plaintext, &[LAST_RECORD_DELIMITER]].concat();
    key.seal_in_place_append_tag(nonce, Aad::empty(), &mut record)?;
    Ok([&salt[..], &RECORD_BYTES.to_be_bytes(), &[as_public.len() as u8], as_public, &record].concat())
}

/// The first 32 bytes of HKDF-SHA-256. A shorter output is a prefix of them.
fn hkdf(salt: &[u8], ikm: &[u8], info: &[u8]) -> hmac::Tag {
    let prk = hmac::sign(&hmac::Key::new(HMAC_SHA256, salt), ikm);
    hmac::sign(&hmac::Key::new(HMAC_SHA256, prk.as_ref()), &[info, &[1]].concat())
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;

    use super::*;

    /// RFC 8291, section 5 and appendix A.
    #[test]
    fn output_matches_the_rfc_example() {
        let [secret, ua_public, as_public, auth, salt, expected] = [
            "kyrL1jIIOHEzg3sM2ZWRHDRB62YACZhhSlknJ672kSs",
            "BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4",
            "BP4z9KsN6nGRTbVYI_c7VJSPQTBtkgcy27mlmlMoZIIgDll6e3vCYLocInmYWAmS6TlzAC8wEqKK6PBru3jl7A8",
            "BTBZMqHH6r4Tts7J_aSIgg",
            "DGv6ra1nlYgDCS1FRnbzlw",
            "DGv6ra1nlYgDCS1FRnbzlwAAEABBBP4z9KsN6nGRTbVYI_c7VJSPQTBtkgcy27mlmlMoZIIgDll6e3vCYLocInmYWAmS6Tlz\
             AC8wEqKK6PBru3jl7A_yl95bQpu6cVPTpK4Mqgkf1CXztLVBSt2Ks3oZwbuwXPXLWyouBWLVWGNWQexSgSxsj_Qulcy4a-fN",
        ]
        .map(|text| URL_SAFE_NO_PAD.decode(text).unwrap());
        let plaintext = b"When I grow up, I want to be a watermelon";
        let body = seal(&secret, &ua_public, &as_public, &auth, salt.try_into().unwrap(), plaintext);
        assert_eq!(body, Ok(expected));
        assert_eq!(encrypt(&ua_public, &auth, &[0; PLAINTEXT_BYTES_MAX]).map(|body| body.len()), Ok(4096));
    }
}
