package secure

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"path/filepath"
	"slices"
	"testing"

	"kontiki/tests/member"
)

func pkcs8(key crypto.Signer) []byte {
	return block("PRIVATE KEY", member.Must(x509.MarshalPKCS8PrivateKey(key)))
}

func sec1(key crypto.Signer) []byte {
	return member.Must(x509.MarshalECPrivateKey(key.(*ecdsa.PrivateKey)))
}

var curves = map[int][]byte{256: oid(1, 2, 840, 10045, 3, 1, 7), 384: oid(1, 3, 132, 0, 34), 521: oid(1, 3, 132, 0, 35)}

// withoutPublicPart encodes a key as Java does.
func withoutPublicPart(key crypto.Signer) []byte {
	ec := key.(*ecdsa.PrivateKey)
	algorithm := sequence(oid(1, 2, 840, 10045, 2, 1), curves[ec.Params().BitSize])
	return block("PRIVATE KEY", sequence(encode(0), algorithm, encode(sequence(encode(1), encode(member.Must(ec.Bytes()))))))
}

// TestKeyFiles: a member serves with each key file that etcd reads, in both versions of TLS.
func TestKeyFiles(t *testing.T) {
	t.Parallel()
	for name, one := range map[string]struct {
		certificate change
		file        func(crypto.Signer) []byte
	}{
		"RSA with version 1": {both(keyOf("RSA 2048"), version(1)), pkcs8},
		"PKCS#1 with the label of PKCS#8": {keyOf("RSA 2048"), func(key crypto.Signer) []byte {
			return block("PRIVATE KEY", x509.MarshalPKCS1PrivateKey(key.(*rsa.PrivateKey)))
		}},
		"P-521 after its parameters": {keyOf("P-521"), func(key crypto.Signer) []byte {
			return append(block("EC PARAMETERS", curves[521]), block("EC PRIVATE KEY", sec1(key))...)
		}},
		"P-256 without its public part": {keyOf("P-256"), withoutPublicPart},
		"P-384 with a leading zero only": {keyOf("P-384"), func(key crypto.Signer) []byte {
			secret := append([]byte{0}, member.Must(key.(*ecdsa.PrivateKey).Bytes())...)
			return block("EC PRIVATE KEY", sequence(encode(1), encode(secret), element(0xa0, curves[384])))
		}},
		"P-521 with a wrong public part": {keyOf("P-521"), func(key crypto.Signer) []byte {
			secret, public := member.Must(key.(*ecdsa.PrivateKey).Bytes()), element(0x03, []byte{0, 4, 1})
			return block("EC PRIVATE KEY", sequence(encode(1), encode(secret), element(0xa0, curves[521]), element(0xa1, public)))
		}},
		"RSA of an unusual size": {keyOf("RSA 2056"), pkcs8},
		"Ed25519":                {keyOf("Ed25519"), pkcs8},
		"Ed25519 with its public part in an explicit field": {keyOf("Ed25519"), func(key crypto.Signer) []byte {
			seed, public := key.(ed25519.PrivateKey).Seed(), element(0x03, append([]byte{0}, key.Public().(ed25519.PublicKey)...))
			return block("PRIVATE KEY", sequence(encode(1), sequence(oid(1, 3, 101, 112)), encode(encode(seed)), element(0xa1, public)))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := chain(newDraft(one.certificate))
			cert, key := writeCertificates(t, s.present), writeFile(t, one.file(s.leaf.key))
			// etcd reads its files with this function.
			member.Must(tls.LoadX509KeyPair(cert, key))
			m := member.Start(t, member.Subject(t), member.Options{Secure: true, Flags: []string{"--cert-file", cert, "--key-file", key}})
			if !acceptsClient(m, s.config(tls.VersionTLS12)) || !acceptsClient(m, s.config(tls.VersionTLS13)) {
				t.Error("a handshake fails")
			}
		})
	}
}

// TestUnusableFiles: a member that cannot use a file names it, with the cause and the remedy.
func TestUnusableFiles(t *testing.T) {
	t.Parallel()
	good := chain(newDraft())
	https := append(good.flags(t, ""), "--listen-client-urls=https://127.0.0.1:0")
	check := func(flag string, content []byte, want string) {
		t.Helper()
		file := writeFile(t, content)
		checkNoStart(t, file+want, slices.Concat(https, []string{"--trusted-ca-file", https[1], flag, file})...)
	}
	legacy := &pem.Block{Type: "EC PRIVATE KEY", Headers: map[string]string{"Proc-Type": "4,ENCRYPTED", "DEK-Info": "AES-256-CBC,00"}, Bytes: []byte{1}}
	check("--key-file", pem.EncodeToMemory(legacy), ": the key is encrypted; decrypt it")
	check("--key-file", block("ENCRYPTED PRIVATE KEY", sequence()), ": the key is encrypted; decrypt it")
	check("--key-file", pkcs8(keyTypes["RSA 1024"]()), ": the RSA key has 1024 bits; use a key with 2048")
	check("--key-file", pkcs8(keyTypes["P-224"]()), ": the key's type is not supported; use RSA")
	check("--key-file", sec1(good.leaf.key), ": the file contains no private key in PEM; convert")
	check("--key-file", block("EC PRIVATE KEY", sec1(good.leaf.key)[:50]), ": the key is corrupt; restore")
	check("--key-file", withoutPublicPart(keyTypes["P-256"]()), " does not belong to the certificate "+https[1])
	check("--cert-file", good.present[0], ": the file contains no certificate in PEM; convert")
	check("--cert-file", block("CERTIFICATE", good.present[0])[:100], ": a PEM block is corrupt or incomplete; restore")
	check("--trusted-ca-file", block("CERTIFICATE", good.present[0][:100]), ": a certificate is not valid X.509; reissue")
	check("--client-crl-file", block("CERTIFICATE", good.present[0]), ": not a certificate revocation list")
	for _, flag := range []string{"--listen-metrics-urls", "--listen-client-http-urls", "--listen-client-urls"} {
		checkNoStart(t, flag+"=https://127.0.0.1:0 needs --cert-file", flag+"=https://127.0.0.1:0")
	}
}

// TestEtcdWithAutoTLS: `kontiki ctl` reaches an etcd that has made its own certificate, which is a CA with a P-521 key.
func TestEtcdWithAutoTLS(t *testing.T) {
	t.Parallel()
	m := member.Start(t, member.Newest(t), member.Options{Secure: true, Flags: []string{"--auto-tls"}})
	for _, flag := range []string{"--insecure-skip-tls-verify", "--cacert=" + filepath.Join(m.DataDir, "fixtures/client/cert.pem")} {
		checkOutput(t, "OK", member.Subject(t).Binary, "ctl", "--endpoints=https://"+m.SecureAddress, "--command-timeout=1m", flag, "put", "k", "v")
	}
}
