package alerting

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/platform/egress"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/kind"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// Kinds of stored records.
var (
	KindReceiver = kind.New[record]("alert-receiver") // by name
	KindEpisode  = kind.New[episode]("alert-episode") // by ULID
)

const (
	typeAlertmanager = "alertmanager"
	typeWebhook      = "webhook"

	maxURLs    = 8
	maxOwners  = 1000
	maxCABytes = 256 << 10
)

// record is a stored receiver. Routing and listing use only the fields that are never encrypted.
type record struct {
	Type      string   `json:"type"`
	Owners    []string `json:"owners,omitempty"`
	Addresses []string `json:"addresses"` // the scheme and host of each URL
	By        string   `json:"by,omitempty"`
	// Spec is an AlertReceiverSpec. It is sealed only if it has credentials, so that other receivers
	// work on a replica that lacks the key.
	Spec   []byte `json:"spec"`
	Sealed bool   `json:"sealed,omitempty"`
}

// receiver is one version of a stored receiver.
type receiver struct {
	record
	name    string
	version uint64
	cfg     Config

	mu     sync.Mutex
	spec   *pb.AlertReceiverSpec // nil until connect succeeds
	client *http.Client
}

// decodeReceiver returns a receiver even for a corrupt record. It gets all alerts and fails to send them.
func decodeReceiver(cfg Config, d store.Document) *receiver {
	r := &receiver{name: d.Name, version: d.Version, cfg: cfg}
	if json.Unmarshal(d.Body, &r.record) != nil || len(r.Addresses) == 0 || len(r.Addresses) > maxURLs {
		r.record = record{Addresses: []string{"unknown"}}
	}
	return r
}

func receiverKey(name string) store.Key { return store.Key{Kind: KindReceiver.Name, Name: name} }

// associatedData ties a sealed spec to its receiver.
func associatedData(name string) []byte { return []byte(KindReceiver.Name + "/" + name) }

// openSpec decrypts and validates the stored spec.
func (r *receiver) openSpec() (_ *pb.AlertReceiverSpec, err error) {
	encoded := r.Spec
	if r.Sealed {
		if encoded, err = r.cfg.Keyring.Open(encoded, associatedData(r.name)); err != nil {
			return nil, fmt.Errorf("cannot decrypt the receiver's credentials: %w", err)
		}
	}
	spec := &pb.AlertReceiverSpec{}
	if proto.Unmarshal(encoded, spec) == nil {
		if want, err := newRecord(r.name, spec); err == nil && want.Type == r.Type && slices.Equal(want.Addresses, r.Addresses) {
			return spec, nil
		}
	}
	return nil, errors.New("the stored receiver is invalid; add it again")
}

// connect returns the spec and an HTTP client for it. A failure is not cached, because the key file may
// be restored.
func (r *receiver) connect() (*pb.AlertReceiverSpec, *http.Client, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.spec != nil {
		return r.spec, r.client, nil
	}
	spec, err := r.openSpec()
	if err != nil {
		return nil, nil, err
	}
	transport := r.cfg.Transport
	if transport == nil {
		transport = &http.Transport{
			Proxy: http.ProxyFromEnvironment, TLSClientConfig: &tls.Config{RootCAs: certPool(spec.GetCa())},
			DialContext: egress.Dialer{}.DialContext, IdleConnTimeout: 90 * time.Second, MaxResponseHeaderBytes: 64 << 10,
		}
	}
	r.spec, r.client = spec, &http.Client{
		Transport:     transport,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	return r.spec, r.client, nil
}

func (r *receiver) closeConnections() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.client != nil {
		r.client.CloseIdleConnections()
	}
}

// certPool returns nil if pem has no certificates.
func certPool(pem string) *x509.CertPool {
	if pool := x509.NewCertPool(); pool.AppendCertsFromPEM([]byte(pem)) {
		return pool
	}
	return nil
}

// newRecord validates a spec and returns its record, without the Spec field. Errors quote no URLs or
// credentials.
func newRecord(name string, spec *pb.AlertReceiverSpec) (record, error) {
	invalid := func(hint, format string, args ...any) (record, error) {
		return record{}, errcode.New(errcode.Invalid, hint, format, args...)
	}
	r, am := record{Owners: spec.GetOwners()}, spec.GetAlertmanager()
	var urls []string
	switch {
	case !naming.IsDNSLabel(name):
		return invalid("use up to 63 lower-case letters, digits and dashes", "invalid receiver name %q", name)
	case len(r.Owners) > maxOwners || slices.Contains(r.Owners, ""):
		return invalid("omit the owners to receive all alerts", "a receiver takes up to %d owners, and none may be empty", maxOwners)
	case spec.GetCa() != "" && (len(spec.GetCa()) > maxCABytes || certPool(spec.GetCa()) == nil):
		return invalid("use up to 256 KiB of certificates in PEM format", "invalid CA")
	case spec.GetRunbookUrl() != "" && parseURL(spec.GetRunbookUrl()) == nil:
		return invalid("use an http or https URL without a fragment", "invalid runbook URL")
	case spec.GetWebhook() != nil:
		if _, err := signingKey(spec.GetWebhook().GetSecret()); err != nil {
			return invalid("to create one, run: echo whsec_$(openssl rand -base64 32)", "%w", err)
		}
		r.Type, r.Sealed, urls = typeWebhook, true, []string{spec.GetWebhook().GetUrl()}
	case am == nil:
		return invalid("set alertmanager or webhook", "unknown receiver type")
	case (am.GetUsername() == "") != (am.GetPassword() == "") || am.GetUsername() != "" && am.GetBearerToken() != "":
		return invalid("set both a user name and a password, or only a bearer token", "invalid authentication")
	case len(am.GetBearerToken()+am.GetPassword()) > 16<<10 || strings.ContainsAny(am.GetBearerToken(), "\r\n\x00"):
		return invalid("use one line of up to 16 KiB", "invalid password or bearer token")
	case len(am.GetUrls()) == 0 || len(am.GetUrls()) > maxURLs:
		return invalid("give the URL of each replica", "an Alertmanager receiver needs 1 to %d URLs", maxURLs)
	default:
		r.Type, r.Sealed, urls = typeAlertmanager, am.GetPassword()+am.GetBearerToken() != "", am.GetUrls()
	}
	for i, text := range urls {
		u := parseURL(text)
		if u == nil {
			return invalid("use http://HOST or https://HOST, without a user name or a fragment", "URL %d is invalid", i+1)
		}
		if am != nil && (strings.Contains(text, "?") || strings.Contains(u.Path, "/api/v")) {
			return invalid("use the base URL, such as http://alertmanager:9093", "URL %d has a query or an API path", i+1)
		}
		r.Addresses = append(r.Addresses, u.Scheme+"://"+u.Host)
	}
	return r, nil
}

// parseURL returns nil unless text is an HTTP URL without user information or a fragment.
func parseURL(text string) *url.URL {
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || u.User != nil ||
		strings.Contains(text, "#") || len(text) > 4096 {
		return nil
	}
	return u
}

// encode returns the body of the record for spec.
func (r record) encode(ctx context.Context, cfg Config, name string, spec *pb.AlertReceiverSpec) (_ []byte, err error) {
	if r.Spec, err = proto.Marshal(spec); err == nil && r.Sealed {
		r.Spec, err = cfg.Keyring.Seal(ctx, r.Spec, associatedData(name))
	}
	if err != nil {
		return nil, err
	}
	return json.Marshal(r)
}
