package alerting

import (
	"bytes"
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

const (
	defaultRunbookURL = "https://github.com/fairlead-platform/fairlead/blob/main/docs/reference/runbook.md"

	requestTimeout = 10 * time.Second
	maxRetryAfter  = 15 * time.Minute

	// Alertmanager keeps alerts only in memory, so firing ones are sent again at resendInterval. It
	// resolves them after alertLifetime without a resend, which outlasts a change of leader.
	resendInterval = time.Minute
	alertLifetime  = 15 * time.Minute
	maxBatch       = 64 // alerts in one request to Alertmanager
)

// notification is one state of an alert, to be sent to a receiver.
type notification struct {
	Alert
	phase   phase
	endsAt  time.Time // zero while the alert fires
	episode *episode  // only its name may be read without the outbox's lock
}

// postableAlert is an alert in Alertmanager's API.
type postableAlert struct {
	Labels      map[string]string `json:"labels"`
	Annotations map[string]string `json:"annotations"`
	StartsAt    time.Time         `json:"startsAt"`
	EndsAt      time.Time         `json:"endsAt,omitzero"`
}

// webhookEvent is the payload of a webhook, in the structure that Standard Webhooks recommends.
type webhookEvent struct {
	Type      string    `json:"type"`
	Timestamp time.Time `json:"timestamp"`
	Data      struct {
		ID string `json:"id"`
		postableAlert
	} `json:"data"`
}

func (n notification) postable(region string, spec *pb.AlertReceiverSpec) postableAlert {
	p := postableAlert{Labels: n.subjectLabels(), StartsAt: n.Since.UTC(), EndsAt: n.endsAt.UTC()}
	if n.phase == phaseResolved && p.EndsAt.Before(p.StartsAt) { // the leaders' clocks differ
		p.EndsAt = p.StartsAt
	}
	p.Labels["owner"], p.Labels["severity"] = n.Owner, string(n.Severity())
	if region != "" {
		p.Labels["region"] = region
	}
	described := n.WithOrigin()
	p.Annotations = map[string]string{"summary": described.Message, "runbook_url": n.runbookURL(spec)}
	if len(described.Details) > 0 {
		details, _ := json.Marshal(described.Details) // strings always encode
		p.Annotations["details"] = string(details)
	}
	if len(n.History) > 0 {
		p.Annotations["history"] = strings.Join(n.History, "\n")
	}
	return p
}

func (n notification) runbookURL(spec *pb.AlertReceiverSpec) string {
	return cmp.Or(spec.GetRunbookUrl(), defaultRunbookURL) + "#" + n.Condition().Runbook
}

var errNoResponse = errors.New("no response in time")

// rateLimitError is a receiver's request to send nothing for some time.
type rateLimitError struct{ wait time.Duration }

func (rateLimitError) Error() string { return "status 429 Too Many Requests" }

// send makes one request to an endpoint, or sends it one mail. The batch must not exceed [batchSizes]. The error
// includes neither the URL nor the response's body, which may hold credentials.
func (r *receiver) send(ctx context.Context, endpoint int, batch []notification) error {
	spec, client, err := r.connect()
	if err != nil {
		return err
	}
	if r.Type == typeEmail {
		return sendMail(ctx, spec, spec.GetEmail().GetTo()[endpoint], r.messages(spec, batch))
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	req, err := r.newRequest(ctx, spec, endpoint, batch)
	if err != nil {
		return err
	}
	resp, err := client.Do(req)
	if errors.Is(err, context.DeadlineExceeded) {
		return errNoResponse
	} else if withURL, ok := errors.AsType[*url.Error](err); ok {
		return withURL.Err
	} else if err != nil {
		return err
	}
	defer resp.Body.Close()
	_, _ = io.CopyN(io.Discard, resp.Body, 4096) // lets the connection be reused
	switch code := resp.StatusCode; {
	case code/100 == 2:
		return nil
	case code/100 == 3:
		return fmt.Errorf("status %d, and redirects are not followed", code)
	case code == http.StatusTooManyRequests:
		wait, _ := time.ParseDuration(resp.Header.Get("Retry-After") + "s") // without one, the usual backoff applies
		return rateLimitError{min(wait, maxRetryAfter)}
	default:
		return fmt.Errorf("status %d %s", code, http.StatusText(code))
	}
}

func (r *receiver) messages(spec *pb.AlertReceiverSpec, batch []notification) []message {
	return wire.MapSlice(batch, func(n notification) message { return n.message(r.cfg.Region, spec) })
}

func (r *receiver) newRequest(ctx context.Context, spec *pb.AlertReceiverSpec, endpoint int, batch []notification) (*http.Request, error) {
	switch address := urlsOf(spec)[endpoint]; r.Type {
	case typeWebhook:
		return newWebhookRequest(ctx, r.cfg.Region, spec, batch[0])
	case typeSlack:
		return newJSONPost(ctx, address, newSlackPayload(r.messages(spec, batch)))
	case typeDiscord:
		return newJSONPost(ctx, awaitingConfirmation(parseURL(address)), newDiscordPayload(r.messages(spec, batch)))
	case typeHeartbeat:
		return newRequest(ctx, http.MethodGet, address, nil)
	}
	return newAlertmanagerRequest(ctx, r.cfg.Region, spec, endpoint, batch)
}

func newRequest(ctx context.Context, method, url string, body []byte) (*http.Request, error) {
	req, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return nil, errors.New("the URL is invalid")
	}
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	req.Header.Set("User-Agent", "fairlead")
	return req, nil
}

func newJSONPost(ctx context.Context, url string, payload any) (*http.Request, error) {
	body, err := json.Marshal(payload)
	if err != nil {
		return nil, err
	}
	return newRequest(ctx, http.MethodPost, url, body)
}

func newAlertmanagerRequest(ctx context.Context, region string, spec *pb.AlertReceiverSpec, endpoint int, batch []notification) (*http.Request, error) {
	alerts := make([]postableAlert, len(batch))
	for i, n := range batch {
		n.endsAt = cmp.Or(n.endsAt, time.Now().Add(alertLifetime))
		alerts[i] = n.postable(region, spec)
	}
	am := spec.GetAlertmanager()
	req, err := newJSONPost(ctx, strings.TrimSuffix(am.GetUrls()[endpoint], "/")+"/api/v2/alerts", alerts)
	switch {
	case err != nil:
	case am.GetUsername() != "":
		req.SetBasicAuth(am.GetUsername(), am.GetPassword())
	case am.GetBearerToken() != "":
		req.Header.Set("Authorization", "Bearer "+am.GetBearerToken())
	}
	return req, err
}

// newWebhookRequest signs an event. Its webhook-id is the same in every attempt, by any leader.
func newWebhookRequest(ctx context.Context, region string, spec *pb.AlertReceiverSpec, n notification) (*http.Request, error) {
	event := webhookEvent{Type: "alert." + string(n.phase), Timestamp: cmp.Or(n.endsAt, n.Since).UTC()}
	event.Data.ID, event.Data.postableAlert = n.ID(), n.postable(region, spec)
	body, err := json.Marshal(event)
	if err != nil {
		return nil, err
	}
	key, err := signingKey(spec.GetWebhook().GetSecret())
	if err != nil {
		return nil, err
	}
	req, err := newRequest(ctx, http.MethodPost, spec.GetWebhook().GetUrl(), body)
	if err != nil {
		return nil, err
	}
	id, timestamp := "msg_"+n.episode.name+"_"+string(n.phase), strconv.FormatInt(time.Now().Unix(), 10)
	mac := hmac.New(sha256.New, key)
	fmt.Fprintf(mac, "%s.%s.%s", id, timestamp, body)
	req.Header.Set("Webhook-Id", id)
	req.Header.Set("Webhook-Timestamp", timestamp)
	req.Header.Set("Webhook-Signature", "v1,"+base64.StdEncoding.EncodeToString(mac.Sum(nil)))
	return req, nil
}

func signingKey(secret string) ([]byte, error) {
	encoded, prefixed := strings.CutPrefix(secret, "whsec_")
	key, err := base64.StdEncoding.DecodeString(encoded)
	if !prefixed || err != nil || len(key) < 24 || len(key) > 64 {
		return nil, errors.New("the secret must be whsec_ followed by 24 to 64 bytes in base64")
	}
	return key, nil
}
