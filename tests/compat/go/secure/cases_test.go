package secure

// The cases of the certificate matrix.

import (
	"crypto"
	"encoding/asn1"
	"fmt"
	"slices"
	"time"
)

// revokedSerial is on the revocation list of the members.
const revokedSerial = 0xdead

func usages(numbers ...int) change {
	var all [][]byte
	for _, number := range numbers {
		all = append(all, oid(1, 3, 6, 1, 5, 5, 7, 3, number))
	}
	return extension(extKeyUsage, false, sequence(all...))
}

func pathLength(length int) change {
	return extension(basicConstraints, true, sequence(encode(true), encode(length)))
}

func permit(name []byte) change {
	return extension(nameConstraints, true, sequence(element(0xa0, sequence(name))))
}

func exclude(name []byte) change {
	return extension(nameConstraints, true, sequence(element(0xa1, sequence(name))))
}

func forged(d *draft) { d.forger = keyTypes["P-256"]() }

func both(first, second change) change {
	return func(d *draft) {
		first(d)
		second(d)
	}
}

// variations are applied to each position of a chain in turn.
func variations() map[string]change {
	policy, anyPolicy := oid(1, 2, 3), oid(2, 5, 29, 32, 0)
	otherName := element(0xa0, oid(1, 2, 3), element(0xa0, encode("x")))
	all := map[string]change{
		"plain":                       func(*draft) {},
		"forged":                      forged,
		"revoked":                     func(d *draft) { d.serial = revokedSerial },
		"version 1":                   version(1),
		"version 1, forged":           both(version(1), forged),
		"version 1, expired":          both(version(1), func(d *draft) { d.notAfter = time.Now().Add(-time.Minute) }),
		"version 1, revoked":          both(version(1), func(d *draft) { d.serial = revokedSerial }),
		"version 2":                   version(2),
		"version 4":                   version(4),
		"unique identifier":           func(d *draft) { d.uniqueID = element(0x82, []byte{0, 1}) },
		"serial zero":                 func(d *draft) { d.serial = 0 },
		"negative serial":             func(d *draft) { d.serial = -d.serial },
		"expired":                     func(d *draft) { d.notAfter = time.Now().Add(-time.Minute) },
		"not yet valid":               func(d *draft) { d.notBefore = time.Now().Add(time.Hour) },
		"valid since year 1":          func(d *draft) { d.notBefore = time.Time{} },
		"valid since 1960":            func(d *draft) { d.notBefore = time.Date(1960, 1, 1, 0, 0, 0, 0, time.UTC) },
		"valid until 9999":            func(d *draft) { d.notAfter = time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC) },
		"PrintableString":             subject(commonName(asn1.TagPrintableString, "*.a & b")),
		"PrintableString with _":      subject(commonName(asn1.TagPrintableString, "a_b")),
		"T61String":                   subject(commonName(asn1.TagT61String, "Zo\xeb")),
		"BMPString":                   subject(commonName(asn1.TagBMPString, "\x00Z\x00o\x00\xeb")),
		"BMPString of odd length":     subject(commonName(asn1.TagBMPString, "\x00Z\x00")),
		"UniversalString":             subject(commonName(28, "\x00\x00\x00Z")),
		"invalid UTF-8":               subject(commonName(asn1.TagUTF8String, "Zo\xeb")),
		"CA:TRUE":                     isCA,
		"CA:TRUE, forged":             both(isCA, forged),
		"CA:FALSE":                    extension(basicConstraints, true, sequence()),
		"no basic constraints":        without(basicConstraints),
		"path length 0":               pathLength(0),
		"path length 1":               pathLength(1),
		"path length 2^31-1":          pathLength(1<<31 - 1),
		"key usage for signatures":    extension(keyUsage, true, element(3, []byte{7, 0x80})),
		"key usage for certificates":  extension(keyUsage, true, element(3, []byte{2, 0x04})),
		"serverAuth":                  usages(1),
		"clientAuth":                  usages(2),
		"serverAuth and clientAuth":   usages(1, 2),
		"codeSigning":                 usages(3),
		"any usage":                   extension(extKeyUsage, true, sequence(oid(2, 5, 29, 37, 0))),
		"corrupt usage":               extension(extKeyUsage, false, encode(1)),
		"critical policy":             extension(policies, true, sequence(sequence(policy))),
		"critical policy, forged":     both(extension(policies, true, sequence(sequence(policy))), forged),
		"policy twice":                extension(policies, false, sequence(sequence(policy), sequence(policy))),
		"policy mapping":              extension(policyMappings, true, sequence(sequence(policy, oid(1, 2, 4)))),
		"mapping of any policy":       both(extension(policies, false, sequence(sequence(policy))), extension(policyMappings, false, sequence(sequence(anyPolicy, policy)))),
		"explicit policy":             extension(policyConstraints, false, sequence(element(0x80, []byte{0}))),
		"no policy mapping":           extension(policyConstraints, true, sequence(element(0x81, []byte{0}))),
		"no any policy":               extension(inhibitAnyPolicy, true, encode(0)),
		"unknown extension":           extension(unknownExtension, false, sequence()),
		"unknown critical extension":  extension(unknownExtension, true, sequence()),
		"critical issuer name":        extension(issuerAltNames, true, sequence(dns("a.test"))),
		"extension twice":             both(extension(unknownExtension, false, sequence()), func(d *draft) { d.extensions[0] = d.extensions[unknownExtension] }),
		"unrelated authority key":     extension(authorityKeyID, false, sequence(element(0x80, []byte{1}))),
		"critical authority key":      extension(authorityKeyID, true, sequence(element(0x80, []byte{1}))),
		"critical subject key":        extension(subjectKeyID, true, encode([]byte{1})),
		"no host":                     without(altNames),
		"another address":             hosts(ip("127.0.0.9")),
		"address of three bytes":      hosts(ip(loopback), element(0x87, []byte{1, 2, 3})),
		"odd names":                   hosts(dns(""), dns("a b"), dns("*"), dns("a..test"), email("a"), uri("urn:a"), otherName, ip(loopback)),
		"name that is not ASCII":      hosts(ip(loopback), dns("zoë.test")),
		"URI with an invalid host":    hosts(ip(loopback), uri("spiffe://a..test/b")),
		"critical otherName only":     extension(altNames, true, sequence(otherName)),
		"permits the address":         permit(element(0x87, []byte{127, 0, 0, 0, 255, 0, 0, 0})),
		"excludes the address":        exclude(element(0x87, []byte{127, 0, 0, 0, 255, 0, 0, 0})),
		"constrains otherName":        permit(otherName),
		"constraints without entries": extension(nameConstraints, false, sequence()),
	}
	for name := range keyTypes {
		all[name] = keyOf(name)
	}
	return all
}

// matrixCases returns all cases by name. One has a CA with the subject of `old`, which signs the revocation list.
func matrixCases(old *draft) map[string]setup {
	ca := func(changes ...change) *draft { return newDraft(append([]change{isCA}, changes...)...) }
	cases := map[string]setup{}
	for name, apply := range variations() {
		cases["leaf: "+name] = chain(newDraft(apply), ca())
		cases["intermediate: "+name] = chain(newDraft(), ca(apply), ca())
		cases["root: "+name] = chain(newDraft(), ca(), ca(apply))
		cases["trusted leaf: "+name] = chain(newDraft(apply))
	}
	// TLS 1.3 cannot sign with P-224.
	delete(cases, "leaf: P-224")
	delete(cases, "trusted leaf: P-224")
	for _, key := range []string{"RSA 2048", "P-256", "P-384", "P-521"} {
		for _, digest := range []crypto.Hash{crypto.SHA1, crypto.SHA224, crypto.SHA256, crypto.SHA384, crypto.SHA512} {
			name, signed := fmt.Sprintf("signature: %s, %v", key, digest), func(d *draft) { d.digest = digest }
			cases[name] = chain(newDraft(signed), ca(keyOf(key), signed))
			if key != "RSA 2048" {
				cases[name+", forged"] = chain(newDraft(signed, func(d *draft) { d.forger = keyTypes[key]() }), ca(keyOf(key)))
			} else if digest >= crypto.SHA256 {
				cases[name+", PSS"] = chain(newDraft(signed, func(d *draft) { d.pss = true }), ca(keyOf(key)))
			}
		}
	}
	for name, pair := range map[string][2][]byte{
		"DNS, inside":         {dns("a.test"), dns("b.a.test")},
		"DNS, outside":        {dns("a.test"), dns("b.test")},
		"DNS, subdomains":     {dns(".a.test"), dns("a.test")},
		"DNS, wildcard":       {dns("b.a.test"), dns("*.a.test")},
		"DNS, with a URI":     {dns("a.test"), uri("spiffe://b.test/c")},
		"DNS, with a URN":     {dns("a.test"), uri("urn:a")},
		"DNS, with odd mail":  {dns("a.test"), email("a")},
		"URI, inside":         {uri("a.test"), uri("spiffe://a.test/c")},
		"URI, outside":        {uri("a.test"), uri("spiffe://b.test/c")},
		"mail, inside":        {email("a.test"), email("c@a.test")},
		"mail, outside":       {email("a.test"), email("c@b.test")},
		"mail, with DNS only": {email("a.test"), dns("b.test")},
	} {
		cases["permitted "+name] = chain(newDraft(hosts(ip(loopback), pair[1])), ca(permit(pair[0])))
		cases["excluded "+name] = chain(newDraft(hosts(ip(loopback), pair[1])), ca(exclude(pair[0])))
	}
	policy := extension(policies, false, sequence(sequence(oid(1, 2, 3))))
	cases["explicit policy that is met"] = chain(newDraft(policy), ca(policy, variations()["explicit policy"]), ca())
	cases["rotated CA"] = chain(newDraft(), ca(func(d *draft) { d.subject = old.subject }))
	cases["empty subject"] = chain(newDraft(func(d *draft) { d.subject = nil }), ca())
	for _, count := range []int{6, 7} {
		drafts := []*draft{newDraft()}
		for range count + 1 {
			drafts = append(drafts, ca())
		}
		cases[fmt.Sprint(count, " intermediates")] = chain(drafts...)
	}
	addShapes(cases, ca)
	return cases
}

// addShapes adds chains that are not presented or trusted as they were issued.
func addShapes(cases map[string]setup, ca func(...change) *draft) {
	type parts struct {
		setup
		lower, upper, root *draft
	}
	copyOf := func(d *draft, apply change) *draft {
		other := *d
		apply(&other)
		return &other
	}
	expired, another := variations()["expired"], func(d *draft) { d.serial = serials.Add(1) }
	for name, reshape := range map[string]func(*parts){
		"intermediate missing":     func(p *parts) { p.present = p.present[:2] },
		"intermediates reversed":   func(p *parts) { slices.Reverse(p.present[1:]) },
		"root presented":           func(p *parts) { p.present = append(p.present, p.trusted[0]) },
		"root presented only":      func(p *parts) { p.present, p.trusted = append(p.present, p.trusted[0]), chain(ca()).trusted },
		"leaf presented twice":     func(p *parts) { p.present = append(p.present, p.present[0]) },
		"unrelated extra":          func(p *parts) { p.present = append(p.present, chain(ca(expired)).present...) },
		"malformed extra":          func(p *parts) { p.present = append(p.present, sequence()) },
		"revoked extra":            func(p *parts) { p.present = append(p.present, chain(ca(variations()["revoked"])).present...) },
		"intermediate trusted":     func(p *parts) { p.present, p.trusted = p.present[:1], p.present[1:2] },
		"issued leaf trusted":      func(p *parts) { p.present, p.trusted = p.present[:1], p.present[:1] },
		"expired root comes first": func(p *parts) { p.trusted = append(chain(copyOf(p.root, expired)).trusted, p.trusted...) },
		"old key comes first":      func(p *parts) { p.trusted = append(chain(copyOf(p.root, keyOf("P-256"))).trusted, p.trusted...) },
		"expired cross-signature": func(p *parts) {
			p.present = slices.Insert(p.present, 1, copyOf(p.lower, expired).by(p.root))
		},
		"issuer in another encoding": func(p *parts) {
			name := commonName(asn1.TagPrintableString, fmt.Sprint("n", p.root.serial))
			p.trusted = chain(copyOf(p.root, func(d *draft) { d.subject = [][]byte{name} })).trusted
		},
		"self-signed CA, not trusted": func(p *parts) {
			p.leaf = ca()
			p.present = chain(p.leaf).present
		},
		"trusted CA reissued as leaf": func(p *parts) {
			p.leaf = copyOf(p.root, another)
			p.present = chain(p.leaf).present
		},
		"forged leaf beside the real one": func(p *parts) {
			p.present = slices.Insert(p.present, 0, copyOf(p.leaf, forged).by(p.lower))
		},
		"leaf without its key": func(p *parts) { p.leaf = newDraft() },
		"P-521 leaf without its key": func(p *parts) {
			p.present[0], p.leaf = newDraft(keyOf("P-521")).by(p.lower), newDraft(keyOf("P-521"))
		},
	} {
		p := parts{lower: ca(), upper: ca(), root: ca()}
		p.setup = chain(newDraft(), p.lower, p.upper, p.root)
		reshape(&p)
		cases[name] = p.setup
	}
}

const invalidString = "has an invalid string type or character; reissue it"

// stricter has the cases that etcd accepts and we reject, with a part of our error. The compatibility page lists them.
var stricter = map[string]string{
	"leaf: RSA 1024":                "has 1024 bits; use a key with 2048",
	"intermediate: RSA 1024":        "has 1024 bits; use a key with 2048",
	"root: RSA 1024":                "has 1024 bits; use a key with 2048",
	"trusted leaf: RSA 1024":        "has 1024 bits; use a key with 2048",
	"leaf: UniversalString":         invalidString,
	"intermediate: UniversalString": invalidString,
	"root: UniversalString":         invalidString,
	"trusted leaf: UniversalString": invalidString,
	"intermediate: P-224":           "type is not supported; use RSA",
	"root: P-224":                   "type is not supported; use RSA",
	"explicit policy that is met":   "certificate policies, which is not supported; reissue it",
	"leaf: mapping of any policy":   "certificate policies, which is not supported; reissue it",
	"7 intermediates":               "more than 6 intermediate CAs",
	"permitted URI, inside":         "constrain only DNS names and IP addresses",
	"excluded URI, outside":         "constrain only DNS names and IP addresses",
	"permitted mail, inside":        "constrain only DNS names and IP addresses",
	"excluded mail, outside":        "constrain only DNS names and IP addresses",
}
