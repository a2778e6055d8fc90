"""Certificates as other people make them, with the program openssl."""

import subprocess
from dataclasses import dataclass
from pathlib import Path

HOSTS = "subjectAltName=DNS:localhost,IP:127.0.0.1"
BOTH = "extendedKeyUsage=serverAuth,clientAuth"
SIGNS = "keyUsage=critical,digitalSignature,keyEncipherment"
IS_CA = "basicConstraints=critical,CA:TRUE"
CA = (IS_CA, "keyUsage=critical,keyCertSign,cRLSign")
P256 = "EC -pkeyopt ec_paramgen_curve:P-256"
RSA = "RSA -pkeyopt rsa_keygen_bits:2048"


@dataclass(frozen=True)
class Recipe:
    """How a certificate and its CA are made. Keys are arguments of `openssl genpkey -algorithm`."""

    key: str = P256
    extensions: tuple[str, ...] = (HOSTS, BOTH, SIGNS)
    signing: str = ""
    """Further arguments of `openssl x509 -req`."""
    ca_key: str = P256
    ca_extensions: tuple[str, ...] = CA
    ca_signing: str = ""
    intermediates: tuple[tuple[str, ...], ...] = ()
    """The extensions of each intermediate CA, from the root downwards."""
    chain: tuple[int, ...] | None = None
    """The order in the certificate's file, in which 0 is the root; None: from the leaf up to the root, without it."""
    key_form: str = ""
    """A command of openssl that rewrites the key."""

    def make(self, directory: Path) -> tuple[Path, Path, Path]:
        """Return the paths of the certificate, its key and the root CA."""
        directory.mkdir(parents=True, exist_ok=True)

        def run(arguments: str) -> bytes:
            return subprocess.run(
                ["openssl", *arguments.split()], cwd=directory, check=True, capture_output=True
            ).stdout

        levels = [(self.ca_key, self.ca_extensions, self.ca_signing)]
        levels += [(P256, extensions, "") for extensions in self.intermediates]
        levels += [(self.key, self.extensions, self.signing)]
        leaf = len(levels) - 1
        for level, (key, extensions, signing) in enumerate(levels):
            run(f"genpkey -algorithm {key} -out {level}.key")
            run(f"req -new -key {level}.key -subj /CN={'localhost' if level == leaf else f'ca{level}'} -out request")
            (directory / "extensions").write_text("\n".join(extensions))
            signer = f"-CA {level - 1}.pem -CAkey {level - 1}.key -CAcreateserial" if level else "-signkey 0.key"
            listed = "-extfile extensions" if extensions else ""
            run(f"x509 -req -in request {signer} -days 2 {listed} {signing} -out {level}.pem")
        certificate, key_file = directory / "tls.crt", directory / "tls.key"
        order = self.chain or range(leaf, 0, -1)
        certificate.write_bytes(b"".join((directory / f"{level}.pem").read_bytes() for level in order))
        key_file.write_bytes(run(f"{self.key_form or 'pkey'} -in {leaf}.key"))
        return certificate, key_file, directory / "0.pem"


def curve(name: str) -> str:
    return f"EC -pkeyopt ec_paramgen_curve:{name}"


def _usages(*extensions: str, key: str = P256) -> Recipe:
    return Recipe(key, (HOSTS, *extensions))


_SMALL = "RSA -pkeyopt rsa_keygen_bits:1024"
_PSS = "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest"

RECIPES = {
    "plain": Recipe(),
    "rsa-1024": Recipe(_SMALL),
    "rsa-pkcs1": Recipe(RSA, key_form="rsa -traditional"),
    "rsa-pss-key": Recipe("RSA-PSS -pkeyopt rsa_keygen_bits:2048"),
    "rsa-pss-signature": Recipe(ca_key=RSA, signing=_PSS),
    "p-224": Recipe(curve("P-224")),
    "p-384": Recipe(curve("P-384")),
    "p-521": Recipe(curve("P-521")),
    "secp256k1": Recipe(curve("secp256k1")),
    "explicit-curve": Recipe(f"{P256} -pkeyopt ec_param_enc:explicit"),
    "sec1": Recipe(key_form="ec"),
    "ed25519": Recipe("ED25519"),
    "ed448": Recipe("ED448"),
    "ca-rsa-1024": Recipe(ca_key=_SMALL),
    "ca-p-224": Recipe(ca_key=curve("P-224")),
    "ca-p-521": Recipe(ca_key=curve("P-521"), signing="-sha512"),
    "ca-ed25519": Recipe(ca_key="ED25519"),
    "kubernetes-guide": Recipe(
        RSA,
        (HOSTS, BOTH, "basicConstraints=CA:FALSE", "keyUsage=keyEncipherment,dataEncipherment"),
        ca_key=RSA,
        ca_extensions=(IS_CA,),
    ),
    "ec-encipherment": _usages(BOTH, "keyUsage=keyEncipherment"),
    "ec-agreement": _usages(BOTH, "keyUsage=keyAgreement"),
    "non-repudiation": _usages(BOTH, "keyUsage=nonRepudiation"),
    "only-signature": _usages(BOTH, "keyUsage=digitalSignature", key=RSA),
    "no-usages": _usages(),
    "any-usage": _usages("extendedKeyUsage=anyExtendedKeyUsage"),
    "any-and-both": _usages(f"{BOTH},anyExtendedKeyUsage"),
    "only-server": _usages("extendedKeyUsage=serverAuth"),
    "only-client": _usages("extendedKeyUsage=clientAuth"),
    "netscape-server": _usages(BOTH, "nsCertType=server"),
    "netscape-client": _usages(BOTH, "nsCertType=client"),
    "leaf-is-ca": _usages(*CA),
    "no-san": Recipe(extensions=(BOTH,)),
    "v1": Recipe(extensions=()),
    "ca-v1": Recipe(ca_extensions=()),
    "ca-no-key-usage": Recipe(ca_extensions=(IS_CA,)),
    "ca-no-constraints": Recipe(ca_extensions=("keyUsage=keyCertSign",)),
    "ca-only-identifier": Recipe(ca_extensions=("subjectKeyIdentifier=hash",)),
    "ca-false": Recipe(ca_extensions=("basicConstraints=CA:FALSE",)),
    "ca-no-cert-sign": Recipe(ca_extensions=(IS_CA, SIGNS)),
    "ca-any-usage": Recipe(ca_extensions=(*CA, "extendedKeyUsage=anyExtendedKeyUsage")),
    "ca-only-server": Recipe(ca_extensions=(*CA, "extendedKeyUsage=serverAuth")),
    "ca-serial-0": Recipe(ca_signing="-set_serial 0"),
    "ca-sha1": Recipe(ca_signing="-sha1"),
    "sha1": Recipe(signing="-sha1"),
    "negative-serial": Recipe(signing="-set_serial -5"),
    "critical-unknown": _usages(BOTH, "1.2.3.4=critical,ASN1:NULL"),
    "ca-critical-unknown": Recipe(ca_extensions=(*CA, "1.2.3.4=critical,ASN1:NULL")),
    "intermediates": Recipe(intermediates=(CA, CA)),
    "intermediates-reversed": Recipe(intermediates=(CA, CA), chain=(3, 0, 1, 2)),
    "intermediate-missing": Recipe(intermediates=(CA,), chain=(2,)),
    "intermediate-first": Recipe(intermediates=(CA,), chain=(1, 2)),
    "intermediate-any-usage": Recipe(intermediates=((*CA, "extendedKeyUsage=anyExtendedKeyUsage"),)),
    "path-too-long": Recipe(ca_extensions=(f"{IS_CA},pathlen:0",), intermediates=(CA,)),
    "constraints-dns": Recipe(ca_extensions=(*CA, "nameConstraints=critical,permitted;DNS:localhost")),
    "constraints-ip": Recipe(ca_extensions=(*CA, "nameConstraints=critical,permitted;IP:127.0.0.0/255.0.0.0")),
    "constraints-violated": Recipe(ca_extensions=(*CA, "nameConstraints=critical,permitted;DNS:example.com")),
}
