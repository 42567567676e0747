//! The seal on everything that is said after the hello.
//!
//! Both sides make a key pair for this one connection (X25519) and exchange the public halves in their hellos. The
//! secret that follows, the password, and both hellos as they went over the wire give two keys (HKDF-SHA256), one for
//! each direction. Every message is then sealed (ChaCha20-Poly1305) with the number of messages before it as the nonce.
//! So a message that was forged, altered, repeated, left out, moved, or turned back to its sender does not open, and
//! neither does one from somebody who has another password or saw another hello.
//!
//! The rejected idea: a keyed hash (HMAC) over random numbers and over each message. It proves as much, but whoever
//! listens could then try passwords against what was heard, as fast as machines allow, and read the rest along. With
//! a key pair of its own in each connection, listening gives nothing to try against; that costs about 0.1 ms.

use bytes::{BufMut, BytesMut};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral};
use ring::hkdf::{HKDF_SHA256, Prk, Salt};
use ring::rand::SystemRandom;

use super::Password;

pub const SHARE_BYTES: usize = 32;
/// What sealing adds.
pub const TAG_BYTES: usize = 16;

/// Part of what the keys are made from, so that no other use of the same password can ever give the same keys.
const PURPOSE: [&[u8]; 2] = [b"tamada store link: from the dialer", b"tamada store link: from the listener"];

/// A key pair for one connection.
pub struct KeyPair {
    private: EphemeralPrivateKey,
    pub share: [u8; SHARE_BYTES],
}

/// Both hellos, byte for byte.
pub struct Hellos<'a> {
    pub dialer: &'a [u8],
    pub listener: &'a [u8],
}

/// The keys of one connection.
pub struct Keys {
    from_dialer: UnboundKey,
    from_listener: UnboundKey,
}

impl KeyPair {
    /// `None`: the system has no random numbers.
    pub fn generate() -> Option<Self> {
        let private = EphemeralPrivateKey::generate(&X25519, &SystemRandom::new()).ok()?;
        let share = private.compute_public_key().ok()?.as_ref().try_into().ok()?;
        Some(Self { private, share })
    }

    /// `None`: the other side's share is not a public key.
    pub fn agree(self, share: &[u8; SHARE_BYTES], password: Option<&Password>, hellos: &Hellos<'_>) -> Option<Keys> {
        let salt = Salt::new(HKDF_SHA256, password.map_or(&Password::NONE, |password| password.key()));
        let share = UnparsedPublicKey::new(&X25519, share);
        let secret = agree_ephemeral(self.private, &share, |secret| salt.extract(secret)).ok()?;
        let [from_dialer, from_listener] =
            PURPOSE.map(|purpose| key(&secret, &[purpose, hellos.dialer, hellos.listener]));
        Some(Keys { from_dialer, from_listener })
    }
}

impl Keys {
    pub fn of_dialer(self) -> (Encryptor, Decryptor) {
        (Encryptor(CountedKey::new(self.from_dialer)), Decryptor(CountedKey::new(self.from_listener)))
    }

    pub fn of_listener(self) -> (Encryptor, Decryptor) {
        (Encryptor(CountedKey::new(self.from_listener)), Decryptor(CountedKey::new(self.from_dialer)))
    }
}

/// Seals what we say, in the order we say it.
pub struct Encryptor(CountedKey);

impl Encryptor {
    /// Seals what stands in the buffer from `start` on, and adds the tag.
    pub fn encrypt(&mut self, buffer: &mut BytesMut, start: usize) {
        let nonce = self.0.next();
        let tag = self.0.key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut buffer[start..]);
        buffer.put_slice(tag.expect("it is far shorter than the 256 GiB that one nonce is good for").as_ref());
    }
}

/// Opens what the other side says, in the order it was said.
pub struct Decryptor(CountedKey);

impl Decryptor {
    /// In place. `None`: this is not what the other side sealed next.
    pub fn decrypt<'a>(&mut self, ciphertext: &'a mut [u8]) -> Option<&'a [u8]> {
        let nonce = self.0.next();
        self.0.key.open_in_place(nonce, Aad::empty(), ciphertext).ok().map(|plain| &*plain)
    }
}

/// A key that is used with each number once.
struct CountedKey {
    key: LessSafeKey,
    used: u64,
}

impl CountedKey {
    fn new(key: UnboundKey) -> Self {
        Self { key: LessSafeKey::new(key), used: 0 }
    }

    fn next(&mut self) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[NONCE_LEN - 8..].copy_from_slice(&self.used.to_be_bytes());
        self.used = self.used.checked_add(1).expect("nobody sends 2^64 messages");
        Nonce::assume_unique_for_key(nonce)
    }
}

fn key(secret: &Prk, about: &[&[u8]]) -> UnboundKey {
    let key = secret.expand(about, &CHACHA20_POLY1305);
    key.expect("32 bytes are less than HKDF can give").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Ends {
        dialer: (Encryptor, Decryptor),
        listener: (Encryptor, Decryptor),
    }

    fn ends(passwords: [&str; 2], hellos: [&[u8]; 2]) -> Ends {
        let [dialer, listener] = [(); 2].map(|()| KeyPair::generate().unwrap());
        let [ours, theirs] = passwords.map(Password::new);
        let (dialers, listeners) = (dialer.share, listener.share);
        let hellos = hellos.map(|dialer| Hellos { dialer, listener: b"hello" });
        Ends {
            dialer: dialer.agree(&listeners, Some(&ours), &hellos[0]).unwrap().of_dialer(),
            listener: listener.agree(&dialers, Some(&theirs), &hellos[1]).unwrap().of_listener(),
        }
    }

    fn encrypted(encryptor: &mut Encryptor, text: &str) -> BytesMut {
        let mut buffer = BytesMut::from(text);
        encryptor.encrypt(&mut buffer, 0);
        buffer
    }

    #[test]
    fn messages_decrypt_in_order() {
        let mut ends = ends(["secret"; 2], [b"hi"; 2]);
        for text in ["one", "two", ""] {
            let mut message = encrypted(&mut ends.dialer.0, text);
            assert!(text.is_empty() || !message.starts_with(text.as_bytes()));
            assert_eq!(ends.listener.1.decrypt(&mut message).unwrap(), text.as_bytes());
            let mut answer = encrypted(&mut ends.listener.0, text);
            assert_eq!(ends.dialer.1.decrypt(&mut answer).unwrap(), text.as_bytes());
        }
    }

    #[test]
    fn different_password_or_hello_fails_to_decrypt() {
        for mut ends in [ends(["secret", "other"], [b"hi"; 2]), ends(["secret"; 2], [b"hi", b"ho"])] {
            assert!(ends.listener.1.decrypt(&mut encrypted(&mut ends.dialer.0, "text")).is_none());
        }
    }

    #[test]
    fn replayed_reordered_altered_or_reflected_fails() {
        let fresh = || ends(["secret"; 2], [b"hi"; 2]);

        let mut repeated = fresh();
        let message = encrypted(&mut repeated.dialer.0, "text");
        assert!(repeated.listener.1.decrypt(&mut message.clone()).is_some());
        assert!(repeated.listener.1.decrypt(&mut message.clone()).is_none());

        let mut moved = fresh();
        encrypted(&mut moved.dialer.0, "first");
        assert!(moved.listener.1.decrypt(&mut encrypted(&mut moved.dialer.0, "second")).is_none());

        let mut altered = fresh();
        let mut message = encrypted(&mut altered.dialer.0, "text");
        message[0] ^= 1;
        assert!(altered.listener.1.decrypt(&mut message).is_none());

        let mut reflected = fresh();
        assert!(reflected.dialer.1.decrypt(&mut encrypted(&mut reflected.dialer.0, "text")).is_none());
    }

    #[test]
    fn all_zero_share_is_rejected() {
        let hellos = Hellos { dialer: b"", listener: b"" };
        assert!(KeyPair::generate().unwrap().agree(&[0; SHARE_BYTES], None, &hellos).is_none());
    }
}
