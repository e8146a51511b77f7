//! Lets the crate `jsonwebtoken` use ring, which TLS needs anyway. Its own providers would add a
//! second library for cryptography.

use jsonwebtoken::crypto::{CryptoProvider, JwtSigner, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{ErrorKind, Result};
use jsonwebtoken::signature::{Error, Signer, Verifier};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind, EncodingKey};
use ring::hmac;
use ring::signature::{
    self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};

static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: signer,
    verifier_factory: verifier,
    key_utils: KeyUtils::new_unimplemented(),
};

/// The provider belongs to the process. An application that has chosen one keeps it.
pub(super) fn install() {
    if CryptoProvider::try_get_default().is_none() {
        // This fails if another thread was first.
        let _ = PROVIDER.install_default();
    }
}

struct HmacSigner(hmac::Key);

fn signer(algorithm: &Algorithm, key: &EncodingKey) -> Result<Box<dyn JwtSigner>> {
    if *algorithm != Algorithm::HS256 {
        return Err(ErrorKind::UnsupportedAlgorithm.into());
    }
    Ok(Box::new(HmacSigner(hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()))))
}

impl Signer<Vec<u8>> for HmacSigner {
    fn try_sign(&self, message: &[u8]) -> std::result::Result<Vec<u8>, Error> {
        Ok(hmac::sign(&self.0, message).as_ref().to_vec())
    }
}

impl JwtSigner for HmacSigner {
    fn algorithm(&self) -> Algorithm {
        Algorithm::HS256
    }
}

struct RingVerifier(Algorithm, VerifyingKey);

enum VerifyingKey {
    Hmac(Box<hmac::Key>),
    Rsa(RsaPublicKeyComponents<Vec<u8>>, &'static RsaParameters),
    Curve(UnparsedPublicKey<Vec<u8>>),
}

fn verifier(algorithm: &Algorithm, key: &DecodingKey) -> Result<Box<dyn JwtVerifier>> {
    if key.family() != algorithm.family() {
        return Err(ErrorKind::InvalidAlgorithm.into());
    }
    let rsa = |parameters| match key.kind() {
        DecodingKeyKind::RsaModulusExponent { n, e } => {
            Ok(VerifyingKey::Rsa(RsaPublicKeyComponents { n: n.clone(), e: e.clone() }, parameters))
        }
        DecodingKeyKind::SecretOrDer(_) => Err(ErrorKind::InvalidKeyFormat),
    };
    let curve = |curve: &'static dyn VerificationAlgorithm| {
        key.try_get_as_bytes()
            .map(|bytes| VerifyingKey::Curve(UnparsedPublicKey::new(curve, bytes.to_vec())))
    };
    let secret = |hash| {
        key.try_get_as_bytes()
            .map(|bytes| VerifyingKey::Hmac(Box::new(hmac::Key::new(hash, bytes))))
    };
    let key = match algorithm {
        Algorithm::HS256 => secret(hmac::HMAC_SHA256)?,
        Algorithm::HS384 => secret(hmac::HMAC_SHA384)?,
        Algorithm::HS512 => secret(hmac::HMAC_SHA512)?,
        Algorithm::RS256 => rsa(&signature::RSA_PKCS1_2048_8192_SHA256)?,
        Algorithm::RS384 => rsa(&signature::RSA_PKCS1_2048_8192_SHA384)?,
        Algorithm::RS512 => rsa(&signature::RSA_PKCS1_2048_8192_SHA512)?,
        Algorithm::PS256 => rsa(&signature::RSA_PSS_2048_8192_SHA256)?,
        Algorithm::PS384 => rsa(&signature::RSA_PSS_2048_8192_SHA384)?,
        Algorithm::PS512 => rsa(&signature::RSA_PSS_2048_8192_SHA512)?,
        Algorithm::ES256 => curve(&signature::ECDSA_P256_SHA256_FIXED)?,
        Algorithm::ES384 => curve(&signature::ECDSA_P384_SHA384_FIXED)?,
        Algorithm::EdDSA => curve(&signature::ED25519)?,
        _ => return Err(ErrorKind::UnsupportedAlgorithm.into()),
    };
    Ok(Box::new(RingVerifier(*algorithm, key)))
}

impl Verifier<Vec<u8>> for RingVerifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> std::result::Result<(), Error> {
        let verified = match &self.1 {
            VerifyingKey::Hmac(key) => hmac::verify(key, message, signature),
            VerifyingKey::Rsa(key, parameters) => key.verify(parameters, message, signature),
            VerifyingKey::Curve(key) => key.verify(message, signature),
        };
        verified.map_err(|_| Error::new())
    }
}

impl JwtVerifier for RingVerifier {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}
