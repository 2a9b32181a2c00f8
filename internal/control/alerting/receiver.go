package alerting

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

// Kinds of stored records.
var (
	KindReceiver = resource.NewKind[*pb.AlertReceiverSpec]() // by name
	KindEpisode  = kind.New[episode]("alert-episode")        // by ULID
)

const (
	typeAlertmanager = "alertmanager"
	typeWebhook      = "webhook"
	typeSlack        = "slack"
	typeDiscord      = "discord"
	typeEmail        = "email"
	typeHeartbeat    = "heartbeat"

	maxURLs    = 8 // or recipients
	maxOwners  = 1000
	maxCABytes = 256 << 10
)

// receiver is one version of a stored receiver.
type receiver struct {
	Type          string
	Owners        []string
	reasons       []string
	omitsReleases bool
	interval      time.Duration // of a heartbeat
	Addresses     []string      // the scheme and host of each URL, or each recipient
	record        resource.Record[*pb.AlertReceiverSpec]
	name          string
	version       uint64
	cfg           Config

	mu     sync.Mutex
	spec   *pb.AlertReceiverSpec // nil until connect succeeds
	client *http.Client
}

// newReceiver returns a receiver even for a corrupt record. It gets the alerts of all owners and fails to send them.
func newReceiver(cfg Config, row table.Row[resource.Record[*pb.AlertReceiverSpec]]) *receiver {
	spec, _ := row.Value.Open(cfg.Keyring, row.Name) // connect reports the error
	r := &receiver{
		Type: typeOf(spec), Owners: spec.GetOwners(), reasons: spec.GetReasons(), omitsReleases: spec.GetOmitReleases(), interval: heartbeatInterval(spec),
		record: row.Value, name: row.Name, version: row.Version, cfg: cfg,
	}
	for _, to := range spec.GetEmail().GetTo() {
		r.Addresses = append(r.Addresses, "mailto:"+to)
	}
	for _, text := range urlsOf(spec) {
		if u := parseURL(text); u != nil {
			r.Addresses = append(r.Addresses, u.Scheme+"://"+u.Host)
		}
	}
	if r.Addresses == nil {
		r.Addresses = []string{"unknown"}
	}
	return r
}

// allReasons is the element of a receiver's reasons that selects every warning.
const allReasons = "*"

func (r *receiver) wants(a Alert) bool {
	return a.needsPerson() || slices.Contains(r.reasons, allReasons) || slices.Contains(r.reasons, string(a.Reason))
}

// readByPeople reports whether the receiver is chat or mail, rather than a program.
func (r *receiver) readByPeople() bool {
	return r.Type == typeSlack || r.Type == typeDiscord || r.Type == typeEmail
}

func (r *receiver) wantsReleases() bool { return r.readByPeople() && !r.omitsReleases }

// batchSizes has the most notifications that one request or mail may have, by type.
var batchSizes = map[string]int{typeAlertmanager: maxBatch, typeWebhook: 1, typeSlack: slackBatch, typeDiscord: discordBatch, typeEmail: mailBatch}

func typeOf(spec *pb.AlertReceiverSpec) string {
	switch spec.GetType().(type) {
	case *pb.AlertReceiverSpec_Webhook:
		return typeWebhook
	case *pb.AlertReceiverSpec_Slack:
		return typeSlack
	case *pb.AlertReceiverSpec_Discord:
		return typeDiscord
	case *pb.AlertReceiverSpec_Email:
		return typeEmail
	case *pb.AlertReceiverSpec_Heartbeat:
		return typeHeartbeat
	}
	return typeAlertmanager
}

func urlsOf(spec *pb.AlertReceiverSpec) []string {
	switch typeOf(spec) {
	case typeAlertmanager:
		return spec.GetAlertmanager().GetUrls()
	case typeEmail:
		return nil
	}
	return []string{cmp.Or(spec.GetWebhook().GetUrl(), spec.GetSlack().GetUrl(), spec.GetDiscord().GetUrl(), spec.GetHeartbeat().GetUrl())}
}

// connect returns the spec and an HTTP client for it. A failure is not cached, because the key file may
// be restored.
func (r *receiver) connect() (*pb.AlertReceiverSpec, *http.Client, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.spec != nil {
		return r.spec, r.client, nil
	}
	spec, err := r.record.Open(r.cfg.Keyring, r.name)
	if err != nil {
		return nil, nil, err
	}
	if err := validate(spec); err != nil {
		return nil, nil, fmt.Errorf("the stored receiver is invalid; apply it again: %w", err)
	}
	transport := r.cfg.Transport
	if transport == nil {
		transport = &http.Transport{
			Proxy: http.ProxyFromEnvironment, TLSClientConfig: &tls.Config{RootCAs: certPool(spec.GetCa())},
			DialContext: remote.Dialer{}.DialContext, IdleConnTimeout: 90 * time.Second, MaxResponseHeaderBytes: 64 << 10,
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

func invalid(hint, format string, args ...any) error {
	return errcode.New(errcode.Invalid, hint, format, args...)
}

// validate checks a spec. Its errors quote no URLs or credentials.
func validate(spec *pb.AlertReceiverSpec) error {
	for _, reason := range spec.GetReasons() {
		if c, known := condition.Lookup(alert.Reason(reason)); reason != allReasons && (!known || c.Severity == condition.Info) {
			return invalid(`use "*", or a warning from docs/reference/alerts.md`, "%q is not a reason that can be delivered", reason)
		}
	}
	switch {
	case spec.GetType() == nil:
		return invalid("set slack, discord, email, alertmanager, webhook or heartbeat", "unknown receiver type")
	case len(spec.GetOwners()) > maxOwners || slices.Contains(spec.GetOwners(), ""):
		return invalid("omit the owners to receive all alerts", "a receiver takes up to %d owners, and none may be empty", maxOwners)
	case spec.GetCa() != "" && (len(spec.GetCa()) > maxCABytes || certPool(spec.GetCa()) == nil):
		return invalid("use up to 256 KiB of certificates in PEM format", "invalid CA")
	case spec.GetRunbookUrl() != "" && parseURL(spec.GetRunbookUrl()) == nil:
		return invalid("use an http or https URL without a fragment", "invalid runbook URL")
	}
	for i, text := range urlsOf(spec) {
		if parseURL(text) == nil {
			return invalid("use http://HOST or https://HOST, without a user name or a fragment", "URL %d is invalid", i+1)
		}
	}
	switch typeOf(spec) {
	case typeAlertmanager:
		return validateAlertmanager(spec.GetAlertmanager())
	case typeWebhook:
		if _, err := signingKey(spec.GetWebhook().GetSecret()); err != nil {
			return invalid("to create one, run: echo whsec_$(openssl rand -base64 32)", "%w", err)
		}
	case typeEmail:
		return validateEmail(spec.GetEmail())
	case typeHeartbeat:
		return validateHeartbeat(spec)
	}
	return nil
}

func validateAlertmanager(am *pb.AlertmanagerReceiver) error {
	switch {
	case (am.GetUsername() == "") != (am.GetPassword() == "") || am.GetUsername() != "" && am.GetBearerToken() != "":
		return invalid("set both a user name and a password, or only a bearer token", "invalid authentication")
	case len(am.GetPassword()) > maxCredentialBytes || !isCredential(am.GetBearerToken()):
		return invalid("use one line of up to 16 KiB", "invalid password or bearer token")
	case len(am.GetUrls()) == 0 || len(am.GetUrls()) > maxURLs:
		return invalid("give the URL of each replica", "an Alertmanager receiver needs 1 to %d URLs", maxURLs)
	}
	for i, text := range am.GetUrls() {
		if strings.Contains(text, "?") || strings.Contains(parseURL(text).Path, "/api/v") {
			return invalid("use the base URL, such as http://alertmanager:9093", "URL %d has a query or an API path", i+1)
		}
	}
	return nil
}

const maxCredentialBytes = 16 << 10

func isCredential(text string) bool {
	return len(text) <= maxCredentialBytes && !strings.ContainsAny(text, "\r\n\x00")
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
