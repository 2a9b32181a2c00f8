package alerting

import (
	"bytes"
	"context"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"
	"google.golang.org/protobuf/encoding/protojson"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/keyring"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/leader/leadertest"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/control/table/tabletest"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

const testSecret = "whsec_MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="

// fixture is the source of conditions and the network of a Manager.
type fixture struct {
	*Manager
	t         *testing.T
	stop      func()
	db        *table.DB
	receivers tabletest.Resources[*pb.AlertReceiverSpec]

	mu           sync.Mutex
	conditions   []Alert
	releases     []Alert
	watchEnded   bool
	blind        bool // the conditions are not known
	observations int
	sequence     uint64
	storeDown    bool
	status       map[string]int      // by host; -1 hangs
	events       map[string][]string // accepted notifications, by host
	webhookIDs   []string            // of all attempts
	last         postableAlert
}

func withFixture(t *testing.T, test func(*fixture)) {
	synctest.Test(t, func(t *testing.T) {
		st := memory.Open(memory.Options{})
		defer st.Close()
		f := &fixture{t: t, status: map[string]int{}, events: map[string][]string{}}
		f.db = tabletest.Open(t, countingStore{st, f})
		keys := &keyring.Keyring{Path: filepath.Join(t.TempDir(), "key"), Store: f.db}
		f.Manager = New(Config{
			Store: f.db, Keyring: keys, Region: "eu", Observe: f.observe, Transport: f,
			Watched: f.watched, Releases: f.currentReleases, OwnerOf: func(string) string { return "pay" },
		})
		f.receivers = tabletest.Register(&resource.Registry{DB: f.db, Keyring: keys}, KindReceiver, f.Manager)
		f.start()
		defer func() { f.stop() }()
		test(f)
	})
}

func (f *fixture) start() {
	_, f.stop = leadertest.Start(f.t, f.db, f.Manager)
	synctest.Wait()
}

func (f *fixture) locked(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
}

func (f *fixture) observe(string) (out []Alert, ok bool) {
	f.locked(func() { out = slices.Clone(f.conditions); f.observations++; ok = !f.blind })
	return out, ok
}

func (f *fixture) currentReleases() (out []Alert) {
	f.locked(func() { out = slices.Clone(f.releases) })
	return out
}

func (f *fixture) watched(service, revision string) (watched bool) {
	f.locked(func() { watched = service == "web" && revision == "web-2" && !f.watchEnded })
	return watched
}

// countingStore counts the Manager's commits, or fails them while the fixture's store is down.
type countingStore struct {
	store.Store
	f *fixture
}

func (s countingStore) Apply(ctx context.Context, txn store.Transaction) (store.Result, error) {
	s.f.mu.Lock()
	defer s.f.mu.Unlock()
	if len(txn.Writes) > 0 && txn.Writes[0].Kind != leader.Kind.Name {
		if s.f.storeDown {
			return store.Result{}, errors.New("disk full")
		}
		s.f.sequence++
	}
	return s.Store.Apply(ctx, txn)
}

func (f *fixture) RoundTrip(r *http.Request) (*http.Response, error) {
	body, _ := io.ReadAll(r.Body)
	status := 0
	f.locked(func() {
		status = f.status[r.Host]
		f.webhookIDs = append(f.webhookIDs, r.Header.Get("Webhook-Id"))
	})
	resp := httptest.NewRecorder()
	if status < 0 {
		<-r.Context().Done()
		return nil, r.Context().Err()
	} else if status > 0 || bytes.Contains(body, []byte("Rejected")) {
		resp.Header().Set("Location", "http://elsewhere/")
		resp.Header().Set("Retry-After", "90")
		resp.WriteHeader(max(status, 307))
		return resp.Result(), nil
	}
	if resp, ok := acceptChat(f, r, body); ok {
		return resp, nil
	}
	var alerts []postableAlert
	if r.URL.Path == "/api/v2/alerts" {
		_ = json.Unmarshal(body, &alerts)
	} else {
		var event webhookEvent
		verifier, _ := standardwebhooks.NewWebhook(testSecret)
		if err := errors.Join(verifier.Verify(body, r.Header), json.Unmarshal(body, &event)); err != nil {
			f.t.Errorf("invalid webhook %s: %v", body, err)
		}
		alerts = append(alerts, event.Data.postableAlert)
	}
	f.locked(func() {
		for _, a := range alerts {
			sign := "+"
			if !a.EndsAt.IsZero() && !a.EndsAt.After(time.Now()) {
				sign = "-"
			}
			f.events[r.Host], f.last = append(f.events[r.Host], sign+a.Labels["alertname"]+"/"+a.Labels["owner"]), a
		}
	})
	return resp.Result(), nil
}

func webhook(host string, owners ...string) *pb.AlertReceiverSpec {
	return &pb.AlertReceiverSpec{Owners: owners, Reasons: []string{allReasons}, Type: &pb.AlertReceiverSpec_Webhook{
		Webhook: &pb.WebhookReceiver{Url: "http://" + host + "/private-path", Secret: testSecret},
	}}
}

func alertmanager(am *pb.AlertmanagerReceiver) *pb.AlertReceiverSpec {
	return &pb.AlertReceiverSpec{Type: &pb.AlertReceiverSpec_Alertmanager{Alertmanager: am}}
}

func (f *fixture) add(name string, spec *pb.AlertReceiverSpec) pb.ResourceResult_Action {
	f.t.Helper()
	result, err := f.receivers.Apply(f.t.Context(), name, spec, resource.Options{})
	if err != nil {
		f.t.Fatal(err)
	}
	return result.GetAction()
}

// hold makes the given conditions, as REASON/OWNER, the only ones, and waits for d.
func (f *fixture) hold(d time.Duration, conditions ...string) {
	f.locked(func() {
		f.conditions = nil
		for _, c := range conditions {
			reason, owner, _ := strings.Cut(c, "/")
			declared, ok := condition.Lookup(alert.Reason(reason))
			if !ok {
				f.t.Fatalf("%s is not declared", reason)
			}
			a := declared.Raise("Instance {instance} at {time}.", "i1", time.Now())
			a.History = []string{"out", "in"}
			f.conditions = append(f.conditions, Alert{Alert: a, Service: "web", Owner: owner})
		}
	})
	time.Sleep(d)
	synctest.Wait()
}

// expect checks the notifications that host has accepted since the previous call.
func (f *fixture) expect(host, want string) {
	f.t.Helper()
	var got []string
	f.locked(func() { got, f.events[host] = f.events[host], nil })
	if !strings.HasPrefix(want, "ordered:") {
		slices.Sort(got)
	}
	if strings.Join(got, " ") != strings.TrimPrefix(want, "ordered:") {
		f.t.Errorf("%s got %q, want %q", host, got, want)
	}
}

func (f *fixture) setStatus(host string, status int) { f.locked(func() { f.status[host] = status }) }

func (f *fixture) stored(kind string) []store.Document {
	docs, _, _ := f.cfg.Store.List(f.t.Context(), store.Query{Kind: kind})
	return docs
}

func (f *fixture) expectList(want string) {
	f.t.Helper()
	all, err := f.List(f.t.Context(), "")
	var got []string
	for _, s := range all {
		var deliveries []string
		for _, d := range s.Deliveries {
			deliveries = append(deliveries, "{"+d.GetReceiver()+" "+d.GetState()+"}")
		}
		got = append(got, fmt.Sprintf("%s %s %t %v", s.Reason, s.Severity(), s.Firing, deliveries))
	}
	if err != nil || strings.Join(got, "; ") != want {
		f.t.Errorf("List = %q, %v; want %q", got, err, want)
	}
}

func TestDelivery(t *testing.T) {
	const quarantine, minute = "InstanceQuarantined/pay", time.Minute
	for name, test := range map[string]func(*fixture){
		"NoEvaluationWithoutReceivers": func(f *fixture) {
			if f.hold(time.Hour, "GuardTripped/pay"); f.observations != 0 || f.sequence != 0 {
				f.t.Errorf("%d observations and %d commits, want none", f.observations, f.sequence)
			}
			f.expectList("GuardTripped critical true []")
		},
		"StartOfAClusterAlertIsKnown": func(f *fixture) {
			f.add("all", webhook("a"))
			a := condition.VolumeDataLost.Raise("Lost.")
			f.locked(func() { f.conditions = []Alert{{Alert: a}} })
			time.Sleep(minute)
			if since := f.WithSince(condition.Alerts{a})[0].Since; since.IsZero() || time.Since(since) < minute-evaluationInterval {
				f.t.Errorf("since = %s, want a minute ago", since)
			}
		},
		"BriefConditionsAndNotesAreNotSent": func(f *fixture) {
			f.add("all", webhook("a"))
			for range 10 {
				f.hold(20*time.Second, "GuardTripped/pay", "EvidenceLimitReached/pay")
				f.expectList("GuardTripped critical false []; EvidenceLimitReached info true []")
				f.hold(10*time.Second, "EvidenceLimitReached/pay")
			}
			f.expect("a", "")
		},
		"BriefAbsenceDoesNotResolve": func(f *fixture) {
			f.add("all", webhook("a"))
			for range 10 {
				f.hold(10*time.Second, quarantine)
				f.hold(10 * time.Second)
			}
			f.expect("a", "+"+quarantine)
			want := "map[alertname:InstanceQuarantined instance:i1 owner:pay region:eu service:web severity:warning]"
			if a := f.last; fmt.Sprint(a.Labels) != want || a.Annotations["history"] != "out\nin" || !strings.HasSuffix(a.Annotations["runbook_url"], "#instance-quarantined") {
				f.t.Errorf("alert = %+v", a)
			}
			f.hold(minute)
			if f.expect("a", "-"+quarantine); len(f.stored(KindEpisode.Name)) > 0 {
				f.t.Error("a delivered resolution is still stored")
			}
		},
		"OnlyWhatNeedsAPersonByDefault": func(f *fixture) {
			for host, reasons := range map[string][]string{"plain": nil, "slow": {"SlowInstance"}} {
				spec := webhook(host)
				spec.Reasons = reasons
				f.add(host, spec)
			}
			f.hold(10*minute, quarantine, "GuardTripped/pay", "SlowInstance/pay", "HealthUnknown/pay")
			f.expect("plain", "+GuardTripped/pay +"+quarantine)
			f.expect("slow", "+GuardTripped/pay +"+quarantine+" +SlowInstance/pay")
			for _, reason := range []string{"SlowInstanse", "DrillRunning"} {
				spec := webhook("bad")
				spec.Reasons = []string{reason}
				if _, err := f.receivers.Apply(f.t.Context(), "bad", spec, resource.Options{}); !errors.Is(err, errcode.Invalid) {
					f.t.Errorf("reason %s: error = %v, want Invalid", reason, err)
				}
			}
		},
		"RoutesByOwner": func(f *fixture) {
			f.add("all", webhook("all"))
			f.add("pay", webhook("pay", "pay"))
			f.add("rest", webhook("rest", DefaultOwner))
			f.hold(2*minute, quarantine, "GuardTripped/search", "SourceUnavailable/")
			f.expect("all", "+GuardTripped/search +InstanceQuarantined/pay +SourceUnavailable/default")
			f.expect("pay", "+"+quarantine)
			f.expect("rest", "+GuardTripped/search +SourceUnavailable/default")
		},
		"OwnerChangeResolvesOldAlert": func(f *fixture) {
			f.add("pay", webhook("pay", "pay"))
			f.add("search", webhook("search", "search"))
			f.hold(minute, "GuardTripped/pay")
			f.hold(evaluationInterval, "GuardTripped/search")
			f.expect("pay", "ordered:+GuardTripped/pay -GuardTripped/pay")
			f.expect("search", "+GuardTripped/search")
			f.add("search", webhook("search", "other"))
			f.hold(evaluationInterval, "GuardTripped/search")
			f.expect("search", "ordered:+GuardTripped/search -GuardTripped/search") // an update sends everything again
		},
		"NewLeaderKeepsAlertsThatHold": func(f *fixture) {
			f.add("all", webhook("a"))
			f.hold(minute, quarantine, "GuardTripped/pay")
			f.expect("a", "+GuardTripped/pay +"+quarantine)
			f.stop()
			f.hold(minute)
			f.start()
			f.hold(2 * minute)
			f.expectList("GuardTripped critical true [{all delivered}]; InstanceQuarantined warning true [{all delivered}]")
			f.hold(condition.InstanceQuarantined.DetectionTime(), "GuardTripped/pay")
			f.expect("a", "-"+quarantine)
		},
		"NewLeaderSoonResolvesAnOutageThatItDoesNotSee": func(f *fixture) {
			f.add("all", webhook("a"))
			f.hold(minute, "NoHealthyInstances/pay")
			f.expect("a", "+NoHealthyInstances/pay")
			f.stop()
			f.hold(minute)
			f.start()
			f.hold(40 * time.Second)
			f.expect("a", "-NoHealthyInstances/pay")
		},
		"NewLeaderSendsPendingResolutions": func(f *fixture) {
			f.add("all", webhook("a"))
			f.setStatus("a", 500)
			for range 2 {
				f.hold(5*time.Second, quarantine)
				f.hold(20 * time.Second)
			}
			f.stop()
			f.setStatus("a", 0)
			f.start()
			f.expect("a", "ordered:"+strings.TrimSpace(strings.Repeat("+"+quarantine+" -"+quarantine+" ", 2)))
			if ids := slices.Compact(f.webhookIDs); len(ids) != 4 {
				f.t.Errorf("webhook IDs = %v, want one for each event", ids)
			}
		},
		"HungReceiverDelaysNoOther": func(f *fixture) {
			f.add("a-hung", webhook("hung"))
			f.add("b", webhook("b"))
			f.setStatus("hung", -1)
			f.hold(evaluationInterval, quarantine)
			f.expect("b", "+"+quarantine)
			f.hold(2*minute, quarantine)
			f.expect("b", "+AlertReceiverFailing/default")
			f.expectList("AlertReceiverFailing warning true [{a-hung failing} {b delivered}]; InstanceQuarantined warning true [{a-hung failing} {b delivered}]")
			start := time.Now()
			if _, err := f.receivers.Delete(f.t.Context(), "a-hung", resource.Options{}); err != nil || time.Since(start) > 0 {
				f.t.Errorf("deletion took %s: %v", time.Since(start), err)
			}
			f.hold(minute, quarantine)
			if f.expect("b", "-AlertReceiverFailing/default"); len(f.stored(KindEpisode.Name)) != 1 {
				f.t.Errorf("stored episodes = %v, want only the one of b", f.stored(KindEpisode.Name))
			}
		},
		"RejectedNotificationBlocksNoOther": func(f *fixture) {
			f.add("all", webhook("a", "pay"))
			f.hold(2*minute, "SignalRejected/pay")
			f.hold(2*minute, "SignalRejected/pay", quarantine)
			f.expect("a", "+"+quarantine)
		},
		"RedirectIsNotFollowed": func(f *fixture) {
			f.add("all", webhook("a"))
			f.setStatus("a", 307)
			f.hold(minute, quarantine)
			resp, err := f.TestAlertReceiver(f.t.Context(), &pb.TestAlertReceiverRequest{Name: "all"})
			results := resp.GetEndpoints()
			if f.expect("elsewhere", ""); err != nil || results[0].Error == "" {
				f.t.Errorf("TestAlertReceiver = %+v, %v; want a failure", results, err)
			}
		},
		"AlertmanagerReplicasGetResends": func(f *fixture) {
			f.add("am", alertmanager(&pb.AlertmanagerReceiver{Urls: []string{"http://am0", "http://am1/"}}))
			f.setStatus("am0", -1)
			f.hold(evaluationInterval, quarantine)
			f.expectList("InstanceQuarantined warning true [{am delivered}]")
			f.setStatus("am0", 0)
			f.hold(2*resendInterval, quarantine)
			if f.expect("am1", "+"+quarantine+" +"+quarantine+" +"+quarantine); time.Until(f.last.EndsAt) < condition.InstanceQuarantined.DetectionTime() {
				f.t.Errorf("endsAt = %s, want it far in the future", f.last.EndsAt)
			}
			f.events = map[string][]string{}
			f.hold(30 * time.Second)
			f.expect("am0", "-"+quarantine)
			f.expect("am1", "-"+quarantine)
		},
		"StoreFailureDoesNotStopDelivery": func(f *fixture) {
			f.add("all", webhook("a"))
			f.locked(func() { f.storeDown = true })
			f.hold(evaluationInterval, "StoreFull/")
			f.expect("a", "+StoreFull/default")
			f.locked(func() { f.storeDown = false })
			if f.hold(evaluationInterval, "StoreFull/"); len(f.stored(KindEpisode.Name)) != 1 {
				f.t.Error("the episode was not stored later")
			}
		},
		"BacklogIsBounded": func(f *fixture) {
			f.add("all", webhook("a", "pay"))
			f.setStatus("a", 503)
			f.locked(func() {
				for i := range maxUnsentResolved + 7 {
					f.conditions = append(f.conditions, Alert{Alert: condition.InstanceQuarantined.Raise("{instance}", i), Service: "web", Owner: "pay"})
				}
			})
			time.Sleep(evaluationInterval + time.Second)
			f.hold(30 * time.Second)
			if r := f.term.Load().receivers()[0]; r.dropped != 7 || len(f.stored(KindEpisode.Name)) != maxUnsentResolved {
				f.t.Errorf("receiver = %+v with %d episodes, want 7 dropped", r, len(f.stored(KindEpisode.Name)))
			}
		},
	} {
		t.Run(name, func(t *testing.T) { withFixture(t, test) })
	}
}

func TestReceiver_CredentialsAreNotDisclosed(t *testing.T) {
	withFixture(t, func(f *fixture) {
		got := fmt.Sprint(f.add("hook", webhook("a")), f.add("hook", webhook("a")), f.add("hook", webhook("b")))
		if got != "ACTION_CREATED ACTION_UNCHANGED ACTION_UPDATED" {
			t.Errorf("results = %s", got)
		}
		f.add("am", alertmanager(&pb.AlertmanagerReceiver{Urls: []string{"http://am"}, BearerToken: "private-token"}))
		f.setStatus("b", -1)
		f.hold(2*time.Minute, "StoreFull/")
		receivers, err := f.receivers.List(f.t.Context())
		if err != nil || len(receivers) != 2 || receivers[1].GetState() != pb.Resource_STATE_FAILING {
			t.Fatalf("receivers = %v, %v; want hook to be failing", receivers, err)
		}
		alerts, _ := f.List(f.t.Context(), "")
		visible := fmt.Sprint(alerts)
		for _, r := range receivers {
			text, _ := protojson.Marshal(r)
			visible += string(text)
		}
		for _, d := range f.stored(KindReceiver.Name) {
			visible += string(d.Body)
		}
		if strings.Contains(visible, "private-") || strings.Contains(visible, testSecret) {
			t.Errorf("a credential appears in %q", visible)
		}
	})
}

func TestReceiver_InvalidSpecChangesNothing(t *testing.T) {
	withFixture(t, func(f *fixture) {
		urls := func(urls ...string) *pb.AlertReceiverSpec { return alertmanager(&pb.AlertmanagerReceiver{Urls: urls}) }
		shortSecret, badCA := webhook("a"), webhook("a")
		shortSecret.GetWebhook().Secret, badCA.Ca = "whsec_private", "private"
		for i, spec := range []*pb.AlertReceiverSpec{
			{},
			shortSecret, badCA, webhook("a", ""), webhook("user:private@a"), urls(), urls("am:9093"), urls("file:///private"),
			urls("http://am/api/v2/alerts"), alertmanager(&pb.AlertmanagerReceiver{Urls: []string{"http://am"}, Password: "private"}),
		} {
			if _, err := f.receivers.Apply(f.t.Context(), "r", spec, resource.Options{}); !errors.Is(err, errcode.Invalid) || strings.Contains(err.Error(), "private") {
				t.Errorf("spec %d: error = %v", i, err)
			}
		}
		if result, err := f.receivers.Apply(f.t.Context(), "r", webhook("a"), resource.Options{DryRun: true}); result.GetAction() != pb.ResourceResult_ACTION_CREATED || err != nil || f.sequence != 0 {
			t.Errorf("dry run = %s, %v, with %d commits", result, err, f.sequence)
		}
	})
}

func unsealedReceiver(spec *pb.AlertReceiverSpec) *receiver {
	type record = resource.Record[*pb.AlertReceiverSpec]
	return newReceiver(Config{}, table.Row[record]{Name: "am", Value: record{Spec: spec}})
}

func TestReceiver_InvalidRecordFailsToSend(t *testing.T) {
	for _, spec := range []*pb.AlertReceiverSpec{nil, {}} {
		if unsealedReceiver(spec).send(t.Context(), 0, nil) == nil {
			t.Errorf("spec %v: no error", spec)
		}
	}
}

func TestReceiver_UsesCAAndAuthentication(t *testing.T) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if user, password, _ := r.BasicAuth(); user+":"+password != "u:p" && r.Header.Get("Authorization") != "Bearer t" {
			w.WriteHeader(http.StatusUnauthorized)
		}
	}))
	defer server.Close()
	ca := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))
	for _, tc := range []struct {
		ca, user, password, token string
		ok                        bool
	}{{ca, "u", "p", "", true}, {ca, "", "", "t", true}, {ca, "", "", "", false}, {"", "u", "p", "", false}} {
		spec := alertmanager(&pb.AlertmanagerReceiver{Urls: []string{server.URL}, Username: tc.user, Password: tc.password, BearerToken: tc.token})
		spec.Ca = tc.ca
		r := unsealedReceiver(spec)
		if err := r.send(t.Context(), 0, nil); (err == nil) != tc.ok {
			t.Errorf("user %q, token %q, CA %t: error = %v", tc.user, tc.token, tc.ca != "", err)
		}
		r.closeConnections()
	}
}

func TestRunbook_HasEveryEntry(t *testing.T) {
	read := func(name string) string {
		text, err := os.ReadFile(filepath.Join("../../..", name))
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	entries := map[string]string{} // by anchor
	for _, entry := range strings.Split(read("docs/reference/runbook.md"), "\n## ")[1:] {
		title, _, _ := strings.Cut(entry, "\n")
		if title == "Index" {
			continue
		}
		entries[strings.ToLower(strings.ReplaceAll(title, " ", "-"))] = entry
		for _, part := range []string{"**Symptom", "**Impact", "**Diagnosis", "**Fix"} {
			if !strings.Contains(entry, part) {
				t.Errorf("%q lacks %s", title, part)
			}
		}
	}
	anchors := map[string]string{} // by alert name
	for _, c := range condition.All() {
		if c.Severity != condition.Info {
			anchors[string(c.Reason)] = c.Runbook
		}
	}
	for _, rule := range strings.Split(read("deploy/prometheus/rules.yaml"), "- alert: ")[1:] {
		_, link, _ := strings.Cut(rule, "runbook_url: "+defaultRunbookURL+"#")
		anchors[strings.Fields(rule)[0]], _, _ = strings.Cut(link, "\n")
	}
	for name, anchor := range anchors {
		if entry, ok := entries[anchor]; !ok || !strings.Contains(entry, "`"+name+"`") {
			t.Errorf("the runbook has no entry %q that mentions %s", anchor, name)
		}
	}
}
