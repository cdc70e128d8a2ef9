package secure

// Certificates made field by field, because crypto/x509 issues only those that it would accept.

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/asn1"
	"encoding/pem"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kontiki/tests/member"
)

func element(tag byte, parts ...[]byte) []byte {
	value := asn1.RawValue{Class: int(tag >> 6), IsCompound: tag&0x20 != 0, Tag: int(tag & 0x1f), Bytes: bytes.Join(parts, nil)}
	return encode(value)
}

func encode(value any) []byte         { return member.Must(asn1.Marshal(value)) }
func sequence(parts ...[]byte) []byte { return element(0x30, parts...) }
func oid(numbers ...int) []byte       { return encode(asn1.ObjectIdentifier(numbers)) }

func email(address string) []byte { return element(0x81, []byte(address)) }
func dns(name string) []byte      { return element(0x82, []byte(name)) }
func uri(text string) []byte      { return element(0x86, []byte(text)) }
func ip(address string) []byte    { return element(0x87, netip.MustParseAddr(address).AsSlice()) }

// commonName is a part of a subject, with a string of this ASN.1 type.
func commonName(tag byte, text string) []byte {
	return element(0x31, sequence(oid(2, 5, 4, 3), element(tag, []byte(text))))
}

// Last numbers of the extensions below 2.5.29.
const (
	subjectKeyID      = 14
	keyUsage          = 15
	altNames          = 17
	issuerAltNames    = 18
	basicConstraints  = 19
	nameConstraints   = 30
	policies          = 32
	policyMappings    = 33
	authorityKeyID    = 35
	policyConstraints = 36
	extKeyUsage       = 37
	inhibitAnyPolicy  = 54
	unknownExtension  = 99
)

func rsaKeyOf(bits int) func() crypto.Signer {
	return sync.OnceValue(func() crypto.Signer { return member.Must(rsa.GenerateKey(rand.Reader, bits)) })
}

func keyOn(curve elliptic.Curve) func() crypto.Signer {
	return func() crypto.Signer { return member.Must(ecdsa.GenerateKey(curve, rand.Reader)) }
}

var keyTypes = map[string]func() crypto.Signer{
	"RSA 1024": rsaKeyOf(1024),
	"RSA 2048": rsaKeyOf(2048),
	"RSA 2056": rsaKeyOf(2056),
	"P-224":    keyOn(elliptic.P224()),
	"P-256":    keyOn(elliptic.P256()),
	"P-384":    keyOn(elliptic.P384()),
	"P-521":    keyOn(elliptic.P521()),
	"Ed25519":  func() crypto.Signer { return ed25519.NewKeyFromSeed([]byte(rand.Text() + "123456")) },
}

// draft is the content of a certificate.
type draft struct {
	version             int
	serial              int64
	subject             [][]byte
	key                 crypto.Signer
	notBefore, notAfter time.Time
	uniqueID            []byte
	extensions          map[int][]byte
	// digest and pss say how the issuer signs.
	digest crypto.Hash
	pss    bool
	// forger signs in place of the issuer.
	forger crypto.Signer
}

type change func(*draft)

var serials atomic.Int64

// newDraft describes a certificate for the loopback address, with a subject of its own.
func newDraft(changes ...change) *draft {
	serial := serials.Add(1)
	d := &draft{
		version: 3, serial: serial, subject: [][]byte{commonName(asn1.TagUTF8String, fmt.Sprint("n", serial))},
		key: keyTypes["P-256"](), digest: crypto.SHA256, extensions: map[int][]byte{},
		notBefore: time.Now().Add(-time.Hour), notAfter: time.Now().Add(90 * 24 * time.Hour),
	}
	hosts(ip(loopback))(d)
	for _, apply := range changes {
		apply(d)
	}
	return d
}

func extension(id int, critical bool, value []byte) change {
	return func(d *draft) {
		var flag []byte
		if critical {
			flag = encode(true)
		}
		d.extensions[id] = sequence(oid(2, 5, 29, id), flag, encode(value))
	}
}

func without(id int) change        { return func(d *draft) { delete(d.extensions, id) } }
func hosts(names ...[]byte) change { return extension(altNames, false, sequence(names...)) }
func keyOf(name string) change     { return func(d *draft) { d.key = keyTypes[name]() } }
func version(number int) change    { return func(d *draft) { d.version, d.extensions = number, nil } }
func subject(parts ...[]byte) change {
	return func(d *draft) { d.subject = append(d.subject, parts...) }
}

var isCA = extension(basicConstraints, true, sequence(encode(true)))

// signed wraps the fields of a certificate or a revocation list, which contain the algorithm, and signs them.
func (d *draft) signed(key crypto.Signer, fields func(algorithm []byte) []byte) []byte {
	index := slices.Index([]crypto.Hash{crypto.SHA1, crypto.SHA224, crypto.SHA256, crypto.SHA384, crypto.SHA512}, d.digest)
	var algorithm []byte
	var options crypto.SignerOpts = d.digest
	pkcs1 := func(last int) []byte { return oid(1, 2, 840, 113549, 1, 1, last) }
	switch key.(type) {
	case ed25519.PrivateKey:
		algorithm, options = sequence(oid(1, 3, 101, 112)), crypto.Hash(0)
	case *ecdsa.PrivateKey:
		algorithm = sequence(oid(append([]int{1, 2, 840, 10045, 4}, [][]int{{1}, {3, 1}, {3, 2}, {3, 3}, {3, 4}}[index]...)...))
	default:
		algorithm = sequence(pkcs1([]int{5, 14, 11, 12, 13}[index]), asn1.NullBytes)
		if d.pss {
			digest := sequence(oid(2, 16, 840, 1, 101, 3, 4, 2, index-1), asn1.NullBytes)
			algorithm = sequence(pkcs1(10), sequence(element(0xa0, digest), element(0xa1, sequence(pkcs1(8), digest)), element(0xa2, encode(d.digest.Size()))))
			options = &rsa.PSSOptions{Hash: d.digest, SaltLength: rsa.PSSSaltLengthEqualsHash}
		}
	}
	content := fields(algorithm)
	return sequence(content, algorithm, element(3, []byte{0}, member.Must(crypto.SignMessage(key, rand.Reader, content, options))))
}

// by returns the certificate as this issuer signs it.
func (d *draft) by(issuer *draft) []byte {
	var version, extensions []byte
	if d.version > 1 {
		version = element(0xa0, encode(d.version-1))
	}
	for _, id := range slices.Sorted(maps.Keys(d.extensions)) {
		extensions = append(extensions, d.extensions[id]...)
	}
	if extensions != nil {
		extensions = element(0xa3, sequence(extensions))
	}
	key := issuer.key
	if d.forger != nil {
		key = d.forger
	}
	return d.signed(key, func(algorithm []byte) []byte {
		return sequence(version, encode(d.serial), algorithm, sequence(issuer.subject...), sequence(encode(d.notBefore.UTC()), encode(d.notAfter.UTC())),
			sequence(d.subject...), member.Must(x509.MarshalPKIXPublicKey(d.key.Public())), d.uniqueID, extensions)
	})
}

// revoke returns a list without a CRL number, in DER.
func (d *draft) revoke(version int, serial int64) []byte {
	var number []byte
	if version > 1 {
		number = encode(version - 1)
	}
	now := encode(time.Now().UTC())
	return d.signed(d.key, func(algorithm []byte) []byte {
		return sequence(number, algorithm, sequence(d.subject...), now, sequence(sequence(encode(serial), now)))
	})
}

// setup is what one side presents, and what the other side trusts.
type setup struct {
	leaf             *draft
	present, trusted [][]byte
}

// chain lets each draft be issued by the next one. The last one is trusted, and the others are presented.
func chain(drafts ...*draft) setup {
	root := drafts[len(drafts)-1]
	s := setup{leaf: drafts[0], trusted: [][]byte{root.by(root)}}
	for i, d := range drafts[:len(drafts)-1] {
		s.present = append(s.present, d.by(drafts[i+1]))
	}
	if s.present == nil {
		s.present = s.trusted
	}
	return s
}

// config presents the chain in either role, whatever the other side asks for, and verifies nothing.
func (s setup) config(version uint16) *tls.Config {
	own := &tls.Certificate{Certificate: s.present, PrivateKey: s.leaf.key}
	return &tls.Config{
		MinVersion: version, MaxVersion: version, InsecureSkipVerify: true,
		GetCertificate:       func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return own, nil },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return own, nil },
	}
}

// flags make the chain a member's own: on the client port for the prefix "", on the peer port for "peer-".
func (s setup) flags(t *testing.T, prefix string) []string {
	key := member.WritePEM(t, "PRIVATE KEY", member.Must(x509.MarshalPKCS8PrivateKey(s.leaf.key)))
	return []string{"--" + prefix + "cert-file", writeCertificates(t, s.present), "--" + prefix + "key-file", key}
}

func writeFile(t *testing.T, content []byte) string {
	path := filepath.Join(t.TempDir(), "file")
	member.Must(0, os.WriteFile(path, content, 0o600))
	return path
}

func block(label string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: label, Bytes: der})
}

func writeCertificates(t *testing.T, certificates [][]byte) string {
	var content []byte
	for _, der := range certificates {
		content = append(content, block("CERTIFICATE", der)...)
	}
	return writeFile(t, content)
}
