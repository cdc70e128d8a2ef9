package member

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// Certificate is a certificate with its key, in memory and in files.
type Certificate struct {
	tls.Certificate
	CertFile, KeyFile string
}

// Authority is a CA of one test.
type Authority struct {
	*Certificate
	t testing.TB
}

// Must returns the value of a call that does not fail in a working test.
func Must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// WritePEM writes one block into a new file, and returns its path.
func WritePEM(t testing.TB, kind string, der []byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file.pem")
	if err := os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// NewAuthority makes a CA.
func NewAuthority(t testing.TB) *Authority {
	a := &Authority{t: t}
	a.Certificate = a.sign("CA", &x509.Certificate{IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign})
	return a
}

// Issue makes a certificate with a common name, for hosts separated by commas. Without usages it serves for all.
func (a *Authority) Issue(name, hosts string, usages ...x509.ExtKeyUsage) *Certificate {
	template := &x509.Certificate{KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: usages}
	for host := range strings.SplitSeq(hosts, ",") {
		if address := net.ParseIP(host); address != nil {
			template.IPAddresses = append(template.IPAddresses, address)
		} else if host != "" {
			template.DNSNames = append(template.DNSNames, host)
		}
	}
	return a.sign(name, template)
}

func (a *Authority) sign(name string, template *x509.Certificate) *Certificate {
	key := Must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	template.Subject = pkix.Name{CommonName: name}
	template.NotBefore, template.NotAfter = time.Now().Add(-time.Hour), time.Now().Add(24*time.Hour)
	parent, signer := template, any(key)
	if a.Certificate != nil {
		parent, signer = a.Leaf, a.PrivateKey
	}
	cert := WritePEM(a.t, "CERTIFICATE", Must(x509.CreateCertificate(rand.Reader, template, parent, key.Public(), signer)))
	keyFile := WritePEM(a.t, "EC PRIVATE KEY", Must(x509.MarshalECPrivateKey(key)))
	return &Certificate{Must(tls.LoadX509KeyPair(cert, keyFile)), cert, keyFile}
}

// Revoke writes a list of revoked certificates, and returns its path.
func (a *Authority) Revoke(revoked ...*Certificate) string {
	list := &x509.RevocationList{Number: big.NewInt(1), ThisUpdate: time.Now(), NextUpdate: time.Now().Add(time.Hour)}
	for _, one := range revoked {
		entry := x509.RevocationListEntry{SerialNumber: one.Leaf.SerialNumber, RevocationTime: time.Now()}
		list.RevokedCertificateEntries = append(list.RevokedCertificateEntries, entry)
	}
	return WritePEM(a.t, "X509 CRL", Must(x509.CreateRevocationList(rand.Reader, list, a.Leaf, a.PrivateKey.(*ecdsa.PrivateKey))))
}

// Client is the TLS of a client that trusts this CA, with a certificate of its own or with nil.
func (a *Authority) Client(own *Certificate) *tls.Config {
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AddCert(a.Leaf)
	if own != nil {
		config.Certificates = []tls.Certificate{own.Certificate}
	}
	return config
}

// Flags require certificates of this CA on a port: the client port for the prefix "", the peer port for "peer-".
func (a *Authority) Flags(prefix string, own *Certificate) []string {
	p := "--" + prefix
	return []string{p + "cert-file", own.CertFile, p + "key-file", own.KeyFile, p + "trusted-ca-file", a.CertFile, p + "client-cert-auth"}
}
