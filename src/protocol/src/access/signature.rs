//! The signature of a remoting request, as RocketMQ's `AclUtils` computes it.
//!
//! The signed text consists of the values of all header fields except `Signature`, in the order of
//! their names, followed by the body. The signature is its HMAC-SHA1 in Base64. It covers neither
//! the request code nor a time, so only TLS prevents a replay.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use sha1::Sha1;
use smallvec::SmallVec;

use super::secret::{Credentials, Secret};
use crate::header::{Ext, SentExt};

/// The header field with the user's name.
pub const ACCESS_KEY: &str = "AccessKey";
/// The header field with the signature.
pub const SIGNATURE: &str = "Signature";
/// Fields that some clients send without signing them: Go, and Java before 4.9.4.
const SOMETIMES_UNSIGNED: [&str; 2] = ["SecurityToken", "_UNIQUE_KEY_QUERY"];

/// Returns the signed values of a header in order, without the field `omitted`.
pub fn signed_values<'a>(ext: &'a Ext, omitted: &str) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let is_signed = |name: &[u8]| name != SIGNATURE.as_bytes() && name != omitted.as_bytes();
    let fields = ext.raw_fields().filter(|(name, _)| is_signed(name));
    let mut fields: SmallVec<_, 20> = fields.collect();
    fields.sort_by_key(|(name, _)| *name);
    fields.into_iter().map(|(_, value)| value.bytes())
}

fn mac<'a>(password: &Secret, pieces: impl IntoIterator<Item = &'a [u8]>) -> Hmac<Sha1> {
    let mut mac = Hmac::new_from_slice(password.expose()).expect("HMAC accepts any key length");
    pieces
        .into_iter()
        .for_each(|piece| Mac::update(&mut mac, piece));
    mac
}

/// Returns the signature of the text that consists of `pieces`. It has 28 characters.
pub fn of_text<'a>(password: &Secret, pieces: impl IntoIterator<Item = &'a [u8]>) -> String {
    STANDARD.encode(mac(password, pieces).finalize().into_bytes())
}

/// Adds the user's name and the signature to the fields of an outgoing request.
pub fn sign(ext: &mut SentExt, body: &[u8], credentials: &Credentials) {
    ext.push(ACCESS_KEY, &credentials.username);
    let received = ext.received();
    let pieces = signed_values(&received, SIGNATURE).chain([body]);
    ext.push(SIGNATURE, of_text(&credentials.password, pieces));
}

/// Returns whether `hex` is the signature of a gRPC call: the HMAC-SHA1 of its `x-mq-date-time`.
/// The comparison takes constant time.
pub fn verify_date(date: &str, hex: &str, password: &Secret) -> bool {
    let byte = |at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
    let signature: Option<Vec<u8>> = (0..hex.len()).step_by(2).map(byte).collect();
    signature.is_some_and(|bytes| {
        mac(password, [date.as_bytes()])
            .verify_slice(&bytes)
            .is_ok()
    })
}

/// Returns whether a request was signed with `password`. The comparison takes constant time.
pub fn verify(ext: &Ext, body: &[u8], password: &Secret) -> bool {
    let mut signature = [0; 21];
    let text = ext.text(SIGNATURE).unwrap_or_default();
    let Ok(length) = STANDARD.decode_slice(text, &mut signature) else {
        return false;
    };
    let matches_without = |omitted| {
        let mac = mac(password, signed_values(ext, omitted).chain([body]));
        mac.verify_slice(&signature[..length]).is_ok()
    };
    let is_present = |name: &&str| ext.text(name).is_some();
    matches_without(SIGNATURE)
        || (SOMETIMES_UNSIGNED.into_iter().filter(is_present)).any(matches_without)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The signatures were recorded from the Java and Go clients.
    #[test]
    fn signatures_of_real_clients_are_verified() {
        let password = Secret::new("made-up-secret");
        let properties =
            "UNIQ_KEY\u{1}0A09090116294E0E2F2A7F98C3B10000\u{2}WAIT\u{1}true\u{2}TAGS\u{1}täg\u{2}";
        let send = format!(
            "a=pg b=T c=TBW102 d=4 e=0 f=0 g=1798223918026 h=0 i={properties} j=0 k=false m=false \
             n=b"
        );
        let route = "fmMdnikcAi+Rg/EH/xlfffscED0=";
        for (fields, body, signature, is_valid) in [
            ("topic=T", "", route, true),
            ("topic=T SecurityToken=tok", "", route, true),
            (
                "topic=T SecurityToken=tok ReqT=0",
                "",
                "LnCPJhCzI3ZR2XcOph9V+e7iT0E=",
                true,
            ),
            (&send, "hi", "APzcAy3/MrKylvGibQP9/tJqQps=", true),
            (&send, "ho", "APzcAy3/MrKylvGibQP9/tJqQps=", false),
            ("topic=U", "", route, false),
            ("topic=T topic=U", "", route, false),
            ("topic=T", "", &route[..8], false),
            ("topic=T", "", "", false),
        ] {
            let mut ext = SentExt::new();
            for (name, value) in fields.split(' ').filter_map(|field| field.split_once('=')) {
                ext.push(name, value);
            }
            ext.push(SIGNATURE, signature);
            ext.push(ACCESS_KEY, "alice");
            let verified = verify(&ext.received(), body.as_bytes(), &password);
            assert_eq!(verified, is_valid, "{fields} {signature}");
        }
    }
}
