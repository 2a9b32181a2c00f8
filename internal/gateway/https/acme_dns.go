package https

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/caddyserver/certmagic"
	"github.com/libdns/libdns"
	"github.com/miekg/dns"
	"go.uber.org/zap"
)

// DNSConfig enables certificates for wildcard host names, by DNS-01 challenges. It is a libdns provider that
// sends dynamic updates (RFC 2136).
type DNSConfig struct {
	Server  string // the primary name server, as HOST[:PORT]
	KeyFile string // its TSIG key, which is read for each update
	// Domains limits the wildcards to those in these domains. Other challenges prove that a name leads to the
	// gateways, but this one would succeed for any name that a user declares and the key may update.
	Domains []string
	Delay   time.Duration // for secondary servers to copy a record
}

func (c *DNSConfig) validate() error {
	for _, domain := range c.Domains {
		if _, ok := dns.IsDomainName(domain); !ok || domain == "." || strings.Contains(domain, "*") {
			return fmt.Errorf("%q is not a domain such as example.com", domain)
		}
	}
	_, err := readTSIGKey(c.KeyFile)
	return err
}

// allows reports whether a wildcard may have a certificate. c may be nil.
func (c *DNSConfig) allows(wildcard string) bool {
	return c != nil && slices.ContainsFunc(c.Domains, func(domain string) bool {
		return dns.IsSubDomain(dns.Fqdn(domain), dns.Fqdn(wildcard))
	})
}

func (c *DNSConfig) address() string {
	if _, _, err := net.SplitHostPort(c.Server); err != nil {
		return net.JoinHostPort(strings.Trim(c.Server, "[]"), "53")
	}
	return c.Server
}

func (c *DNSConfig) solver(log *zap.Logger) *certmagic.DNS01Solver {
	return &certmagic.DNS01Solver{DNSManager: certmagic.DNSManager{
		DNSProvider: c, Resolvers: []string{c.address()}, PropagationDelay: c.Delay, Logger: log,
	}}
}

// AppendRecords adds TXT records.
func (c *DNSConfig) AppendRecords(ctx context.Context, zone string, records []libdns.Record) ([]libdns.Record, error) {
	return records, c.update(ctx, zone, records, (*dns.Msg).Insert)
}

// DeleteRecords removes TXT records, and leaves any others with the same name.
func (c *DNSConfig) DeleteRecords(ctx context.Context, zone string, records []libdns.Record) ([]libdns.Record, error) {
	return records, c.update(ctx, zone, records, (*dns.Msg).Remove)
}

const (
	updateTimeout = 10 * time.Second
	tsigClockSkew = 300 // seconds
)

func (c *DNSConfig) update(ctx context.Context, zone string, records []libdns.Record, change func(*dns.Msg, []dns.RR)) error {
	key, err := readTSIGKey(c.KeyFile)
	if err != nil {
		return err
	}
	m := new(dns.Msg).SetUpdate(zone)
	for _, record := range records {
		r := record.RR()
		header := dns.RR_Header{Name: libdns.AbsoluteName(r.Name, zone), Rrtype: dns.TypeTXT, Ttl: uint32(r.TTL / time.Second)}
		change(m, []dns.RR{&dns.TXT{Hdr: header, Txt: []string{r.Data}}})
	}
	m.SetTsig(key.name, key.algorithm, tsigClockSkew, time.Now().Unix())
	client := dns.Client{Net: "tcp", Timeout: updateTimeout, TsigSecret: map[string]string{key.name: key.secret}}
	resp, _, err := client.ExchangeContext(ctx, m, c.address())
	if resp != nil && resp.Rcode != dns.RcodeSuccess { // a refusal may have no valid signature
		reason := dns.RcodeToString[resp.Rcode]
		if t := resp.IsTsig(); t != nil && t.Error != 0 {
			reason += ", " + dns.RcodeToString[int(t.Error)]
		}
		return fmt.Errorf("the DNS server %s refused an update with key %s (%s)", c.Server, key.name, reason)
	} else if err != nil {
		return fmt.Errorf("cannot send an update to the DNS server %s: %w", c.Server, err)
	}
	return nil
}

type tsigKey struct{ algorithm, name, secret string }

// tsigFormats match the output of BIND's tsig-keygen, and ALGORITHM:NAME:SECRET, with which that of Knot's keymgr starts.
var tsigFormats = []*regexp.Regexp{
	regexp.MustCompile(`key\s+"?(?P<name>[\w.-]+)"?\s*{\s*algorithm\s+"?(?P<algorithm>[\w-]+)"?\s*;\s*secret\s+"(?P<secret>[^"]+)"`),
	regexp.MustCompile(`(?P<algorithm>[\w-]+):(?P<name>[\w.-]+):(?P<secret>\S+)`),
}

// readTSIGKey returns the first key in a file. Its errors do not quote the file.
func readTSIGKey(file string) (tsigKey, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return tsigKey{}, fmt.Errorf("cannot read the TSIG key: %w", err)
	}
	var key tsigKey
	for _, format := range tsigFormats {
		if m := format.FindStringSubmatch(string(text)); m != nil {
			part := func(name string) string { return m[format.SubexpIndex(name)] }
			key = cmp.Or(key, tsigKey{dns.CanonicalName(part("algorithm")), dns.CanonicalName(part("name")), part("secret")})
		}
	}
	supported := []string{dns.HmacSHA1, dns.HmacSHA224, dns.HmacSHA256, dns.HmacSHA384, dns.HmacSHA512}
	if _, err := base64.StdEncoding.DecodeString(key.secret); err != nil || !slices.Contains(supported, key.algorithm) {
		return tsigKey{}, fmt.Errorf("%s has no TSIG key of the form hmac-sha256:NAME:BASE64, or from tsig-keygen", file)
	}
	return key, nil
}
