//! The encryption of everything after the hello messages.
//!
//! Each side generates an ephemeral X25519 key pair and sends the public key in its hello. HKDF-SHA256 derives one key
//! per direction from the shared secret, the password and both hellos. Each message is encrypted with
//! ChaCha20-Poly1305, with a message counter as the nonce. Decryption therefore fails for a message that was forged,
//! altered, replayed, dropped, reordered or reflected, and for a sender with another password or another view of the
//! hellos.
//!
//! An HMAC challenge and an HMAC per message were rejected. They authenticate equally well, but let an eavesdropper
//! read the traffic and guess passwords offline. The key exchange prevents both, and costs about 0.1 ms.

use bytes::{BufMut, BytesMut};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral};
use ring::hkdf::{HKDF_SHA256, Prk, Salt};
use ring::rand::SystemRandom;

use super::Password;

pub const SHARE_BYTES: usize = 32;
/// The size of the authentication tag.
pub const TAG_BYTES: usize = 16;

/// Key-derivation labels, which separate these keys from any other use of the password. They are part of the protocol.
const PURPOSE: [&[u8]; 2] = [b"tamada store link: from the dialer", b"tamada store link: from the listener"];

/// An ephemeral key pair for one connection.
pub struct KeyPair {
    private: EphemeralPrivateKey,
    pub share: [u8; SHARE_BYTES],
}

/// Both hello messages, exactly as sent.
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
    /// Returns `None` if the system's random number generator fails.
    pub fn generate() -> Option<Self> {
        let private = EphemeralPrivateKey::generate(&X25519, &SystemRandom::new()).ok()?;
        let share = private.compute_public_key().ok()?.as_ref().try_into().ok()?;
        Some(Self { private, share })
    }

    /// Derives the connection's keys. Returns `None` if the peer's public key is invalid.
    pub fn agree(self, share: &[u8; SHARE_BYTES], password: Option<&Password>, hellos: &Hellos<'_>) -> Option<Keys> {
        let share = UnparsedPublicKey::new(&X25519, share);
        agree_ephemeral(self.private, &share, |shared| Keys::derive(shared, password, hellos)).ok()
    }
}

impl Keys {
    /// `shared` is the result of the key exchange.
    pub fn derive(shared: &[u8], password: Option<&Password>, hellos: &Hellos<'_>) -> Self {
        let salt = Salt::new(HKDF_SHA256, password.map_or(&Password::NONE, |password| password.key()));
        let secret = salt.extract(shared);
        let [from_dialer, from_listener] =
            PURPOSE.map(|purpose| key(&secret, &[purpose, hellos.dialer, hellos.listener]));
        Self { from_dialer, from_listener }
    }

    pub fn of_dialer(self) -> (Encryptor, Decryptor) {
        (Encryptor(CountedKey::new(self.from_dialer)), Decryptor(CountedKey::new(self.from_listener)))
    }

    pub fn of_listener(self) -> (Encryptor, Decryptor) {
        (Encryptor(CountedKey::new(self.from_listener)), Decryptor(CountedKey::new(self.from_dialer)))
    }
}

/// Encrypts outgoing messages, in order.
pub struct Encryptor(CountedKey);

impl Encryptor {
    /// Encrypts the buffer from `start` on, in place, and appends the tag.
    pub fn encrypt(&mut self, buffer: &mut BytesMut, start: usize) {
        let nonce = self.0.next();
        let tag = self.0.key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut buffer[start..]);
        buffer.put_slice(tag.expect("it is far shorter than the 256 GiB that one nonce is good for").as_ref());
    }
}

/// Decrypts incoming messages, in order.
pub struct Decryptor(CountedKey);

impl Decryptor {
    /// Decrypts in place. Returns `None` if this is not the next message that the peer encrypted.
    pub fn decrypt<'a>(&mut self, ciphertext: &'a mut [u8]) -> Option<&'a [u8]> {
        let nonce = self.0.next();
        self.0.key.open_in_place(nonce, Aad::empty(), ciphertext).ok().map(|plain| &*plain)
    }
}

/// A key with its nonce counter.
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
        self.used = self.used.checked_add(1).expect("a connection sends fewer than 2^64 messages");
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
