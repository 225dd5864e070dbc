"""Certificates of an operator, from OpenSSL."""

import ssl
import subprocess

P256 = "ec -pkeyopt ec_paramgen_curve:P-256"


def host(member):
    return member.sql.split(":")[0]


def certify(stem, ip=None, issuer=None, kind=P256):
    """Writes STEM.crt and STEM.key with OpenSSL. Without `ip`, the certificate is an authority's."""
    certificate, key = stem.with_suffix(".crt"), stem.with_suffix(".key")
    words = f"openssl req -x509 -newkey {kind} -nodes -subj /CN={stem.name}".split()
    words += ["-addext", f"subjectAltName=IP:{ip}", "-addext", "basicConstraints=CA:FALSE"] if ip else []
    words += ["-CA", issuer[0], "-CAkey", issuer[1]] if issuer else []
    subprocess.run([*words, "-out", certificate, "-keyout", key], capture_output=True, check=True)
    if issuer:
        certificate.write_text(certificate.read_text() + issuer[0].read_text())
    return certificate, key


def trusting(pair):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(pair[0])
    return context
