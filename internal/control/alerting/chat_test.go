package alerting

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

func slack(owners ...string) *pb.AlertReceiverSpec {
	return &pb.AlertReceiverSpec{Owners: owners, Type: &pb.AlertReceiverSpec_Slack{Slack: &pb.SlackReceiver{Url: "https://slack/private-path"}}}
}

func discord() *pb.AlertReceiverSpec {
	return &pb.AlertReceiverSpec{Type: &pb.AlertReceiverSpec_Discord{Discord: &pb.DiscordReceiver{Url: "https://discord/private-path?thread_id=7"}}}
}

func heartbeat(interval time.Duration) *pb.AlertReceiverSpec {
	h := &pb.HeartbeatReceiver{Url: "https://monitor/private-path", Interval: durationpb.New(interval)}
	return &pb.AlertReceiverSpec{Type: &pb.AlertReceiverSpec_Heartbeat{Heartbeat: h}}
}

func email(edit func(*pb.EmailReceiver)) *pb.AlertReceiverSpec {
	e := &pb.EmailReceiver{To: []string{"oncall@example.test"}, Server: "127.0.0.1:1", Username: "fairlead@example.test", Password: "private-password"}
	edit(e)
	return &pb.AlertReceiverSpec{Type: &pb.AlertReceiverSpec_Email{Email: e}}
}

// chatTitles stands in for Slack, Discord and a monitor. It fails the test if a request exceeds their documented
// limits. ok is false for another host.
func chatTitles(t *testing.T, r *http.Request, body []byte) (titles []string, ok bool) {
	within := func(what, text string, limit int) int {
		n := utf8.RuneCountInString(text)
		if n == 0 || n > limit || !utf8.ValidString(text) {
			t.Errorf("%s has %d characters, want 1 to %d", what, n, limit)
		}
		return n
	}
	switch r.Host {
	case "monitor":
		return []string{r.Method}, true
	case "slack":
		var p struct {
			Blocks []struct {
				Type string
				Text struct{ Text string }
			}
		}
		if err := json.Unmarshal(body, &p); err != nil || len(p.Blocks) == 0 || len(p.Blocks) > 50 {
			t.Errorf("%d blocks: %v", len(p.Blocks), err)
		}
		for _, b := range p.Blocks {
			switch b.Type {
			case "header":
				within("a header", b.Text.Text, 150)
				titles = append(titles, b.Text.Text)
			case "section":
				within("a section", b.Text.Text, 3000)
			}
		}
		return titles, true
	case "discord":
		var p struct {
			Embeds []struct{ Title, Description string }
		}
		if err := json.Unmarshal(body, &p); err != nil || len(p.Embeds) == 0 || len(p.Embeds) > 10 || r.URL.RawQuery != "thread_id=7&wait=true" {
			t.Errorf("%d embeds, with the query %q: %v", len(p.Embeds), r.URL.RawQuery, err)
		}
		total := 0
		for _, e := range p.Embeds {
			total += within("a title", e.Title, 256) + within("a description", e.Description, 4096)
			titles = append(titles, strings.ReplaceAll(e.Title, `\`, ""))
		}
		if total > 6000 {
			t.Errorf("the embeds have %d characters", total)
		}
		return titles, true
	}
	return nil, false
}

// release makes a revision the live one of web, and waits for an evaluation.
func (f *fixture) release(revision string) {
	f.locked(func() {
		f.releases = []Alert{{Alert: condition.ReleaseLive.Raise("{revision} is live.", revision), Service: "web"}}
	})
	f.hold(2 * evaluationInterval)
}

func TestChat(t *testing.T) {
	const firing, resolved = "[critical] web in eu: GuardTripped", "[resolved] web in eu: GuardTripped"
	const live = "web in eu: ReleaseLive"
	for name, test := range map[string]func(*fixture){
		"ReportsAnAlertOnceAndItsRecovery": func(f *fixture) {
			f.add("s", slack())
			f.add("d", discord())
			f.hold(time.Hour, "GuardTripped/pay")
			f.hold(time.Minute)
			f.expect("slack", "ordered:"+firing+" "+resolved)
			f.expect("discord", "ordered:"+firing+" "+resolved)
		},
		"AlertThatEndedUndeliveredIsOneMessage": func(f *fixture) {
			f.add("s", slack("pay"))
			f.setStatus("slack", 500)
			f.hold(time.Minute, "GuardTripped/pay")
			f.hold(time.Minute)
			f.setStatus("slack", 0)
			f.hold(2 * time.Minute)
			f.expect("slack", resolved)
		},
		"ReportsEachReleaseOnce": func(f *fixture) {
			quiet := discord()
			quiet.OmitReleases = true
			f.release("web-1")
			f.add("s", slack("pay"))
			f.add("d", quiet)
			f.add("hook", webhook("hook"))
			f.release("web-1")
			f.expect("slack", "")
			f.release("web-2")
			f.stop()
			f.start()
			f.release("web-2")
			f.expect("slack", live)
			f.expect("discord", "")
			if f.expect("hook", ""); len(f.stored(KindEpisode.Name)) > 0 {
				f.t.Error("delivered news is still stored")
			}
			f.expectList("")
		},
		"AutomaticRollbackIsNoRelease": func(f *fixture) {
			f.release("web-2")
			f.add("s", slack("pay"))
			f.release("web-2")
			restored := condition.ReleaseLive.Raise("{revision} replaces {rolled_back}.", "web-1", "web-2")
			f.locked(func() { f.releases = []Alert{{Alert: restored, Service: "web"}} })
			f.hold(time.Minute)
			f.release("web-1") // the next rollout has replaced the record of the rollback
			f.expect("slack", "")
			f.release("web-3")
			f.expect("slack", live)
		},
		"ReleaseGoesOnlyToItsOwner": func(f *fixture) {
			f.add("s", slack("search"))
			f.release("web-1")
			f.release("web-2")
			f.expect("slack", "")
		},
		"NewLeaderDeliversARelease": func(f *fixture) {
			f.release("web-1") // the first evaluation must find it, or it would be news too
			f.add("s", slack("pay"))
			f.release("web-1")
			f.setStatus("slack", 500)
			f.release("web-2")
			f.stop()
			f.setStatus("slack", 0)
			f.start()
			f.hold(time.Minute)
			f.expect("slack", live)
		},
		"WaitingReleaseIsNotSentToAProgram": func(f *fixture) {
			f.add("s", slack("pay"))
			f.release("web-1")
			f.setStatus("slack", 500)
			f.release("web-2")
			f.add("s", webhook("hook"))
			f.hold(time.Minute)
			f.expect("hook", "")
		},
		"WaitsAsLongAsItIsAsked": func(f *fixture) {
			f.add("s", slack("pay"))
			f.setStatus("slack", http.StatusTooManyRequests)
			f.hold(time.Minute, "StoreFull/pay")
			if len(f.webhookIDs) != 1 {
				f.t.Errorf("%d requests within the time of Retry-After", len(f.webhookIDs))
			}
			f.setStatus("slack", 0)
			f.hold(time.Minute, "StoreFull/pay")
			f.expect("slack", "[critical] web in eu: StoreFull")
		},
		"StormStaysWithinTheLimits": func(f *fixture) {
			const alerts = 100
			long := discord()
			long.RunbookUrl = "https://wiki/" + strings.Repeat("x", 250)
			f.add("s", slack())
			f.add("d", long)
			f.hold(0)
			f.locked(func() {
				for i := range alerts {
					a := condition.InstanceQuarantined.Raise("{instance}: {cause}", i, strings.Repeat("<😀*\xff", 5000))
					f.conditions = append(f.conditions, Alert{Alert: a, Service: strings.Repeat("a-", 200)})
				}
			})
			time.Sleep(evaluationInterval + 4500*time.Millisecond)
			f.locked(func() {
				if n := len(f.events["slack"]); n == 0 || n == alerts {
					f.t.Errorf("Slack got %d alerts within five seconds, want one message a second", n)
				}
			})
			time.Sleep(time.Minute)
			f.locked(func() {
				if s, d := len(f.events["slack"]), len(f.events["discord"]); s != alerts || d != alerts {
					f.t.Errorf("Slack got %d alerts and Discord %d, want %d", s, d, alerts)
				}
			})
		},
		"RejectedMessageBlocksNoOther": func(f *fixture) {
			f.add("s", slack("pay"))
			f.hold(10*time.Minute, "SignalRejected/pay", "StoreFull/pay")
			f.expect("slack", "[critical] web in eu: StoreFull")
			spec := slack("pay")
			spec.Reasons = []string{allReasons}
			f.add("s", spec)
			f.hold(10*time.Minute, "SignalRejected/pay", "StoreFull/pay")
			f.expect("slack", "[critical] web in eu: StoreFull")
		},
		"HeartbeatStopsWithTheEvaluation": func(f *fixture) {
			f.add("alive", heartbeat(0))
			f.hold(150*time.Second, "StoreFull/")
			f.expect("monitor", "GET GET GET")
			if unrouted := f.term.Load().unrouted; unrouted != 1 {
				f.t.Errorf("%d alerts are unrouted, want the one that only a heartbeat could get", unrouted)
			}
			f.locked(func() { f.blind = true })
			f.hold(time.Hour)
			f.expect("monitor", "")
		},
		"FailingHeartbeatRaisesAnAlert": func(f *fixture) {
			f.setStatus("monitor", 404)
			f.add("alive", heartbeat(time.Hour))
			f.add("hook", webhook("hook"))
			f.hold(2 * time.Minute)
			f.setStatus("monitor", 0)
			f.hold(time.Minute)
			f.expect("monitor", "GET")
			f.expect("hook", "ordered:+AlertReceiverFailing/default -AlertReceiverFailing/default")
		},
	} {
		t.Run(name, func(t *testing.T) { withFixture(t, test) })
	}
}

// hostileText is what a program might print, and an alert then quote.
const hostileText = "<!channel> <@U1> @everyone <@&1> *a* _b_ `c` ||d|| [e](https://f) <https://g|h> &amp; :x:\n# i\r\nBcc: j@example.test\x1b[2J\u202e"

func hostileMessage() message {
	a := Alert{Alert: condition.CrashLoop.Raise("{cause}", hostileText), Service: hostileText}
	return notification{Alert: a, phase: phaseFiring}.message("", &pb.AlertReceiverSpec{RunbookUrl: "https://wiki/a|b>c)"})
}

func TestSlack_KeepsTextPlain(t *testing.T) {
	p := newSlackPayload([]message{hostileMessage()})
	for _, text := range []slackText{p.Blocks[0].Text, p.Blocks[1].Text, {Type: "plain_text", Text: p.Text}} {
		if text.Type != "plain_text" || strings.ContainsAny(text.Text, "<>\r\x1b\u202e") || !strings.Contains(text.Text, "&lt;!channel&gt;") {
			t.Errorf("text = %+v", text)
		}
	}
	body, _ := json.Marshal(p)
	if !strings.Contains(string(body), `"mrkdwn":false`) || !strings.Contains(p.Blocks[1].Text.Text, "&amp;amp;") {
		t.Errorf("payload = %s", body)
	}
	if got, want := p.Blocks[2].Elements[0].Text, "<https://wiki/a%7Cb%3Ec%29#jobs-or-workers-failing|Runbook>"; got != want {
		t.Errorf("link = %s, want %s", got, want)
	}
}

func TestDiscord_KeepsTextPlain(t *testing.T) {
	p := newDiscordPayload([]message{hostileMessage()})
	text, link, _ := strings.Cut(p.Embeds[0].Description, "\n[Runbook]")
	unescaped := regexp.MustCompile(`\\.`).ReplaceAllString(p.Embeds[0].Title+text, "")
	if strings.ContainsAny(unescaped, "<>@*_`|[]()#:\\\r\x1b\u202e") || link != "(https://wiki/a%7Cb%3Ec%29#jobs-or-workers-failing)" {
		t.Errorf("embed = %+v", p.Embeds[0])
	}
	if body, _ := json.Marshal(p); !strings.Contains(string(body), `"allowed_mentions":{"parse":[]}`) {
		t.Errorf("mentions are allowed in %s", body)
	}
}

func TestFit_SplitsNoEscape(t *testing.T) {
	for limit, want := range map[int]string{11: "a&lt;é&gt;", 10: "a&lt;é…", 9: "a&lt;…", 7: "a…"} {
		if got := fit("a<é>", limit, slackEscapes); got != want {
			t.Errorf("in %d bytes: %q, want %q", limit, got, want)
		}
	}
}

func TestReceiver_NewTypesRefuseBadInput(t *testing.T) {
	withFixture(t, func(f *fixture) {
		withOwner, noURL := heartbeat(0), slack()
		withOwner.Owners, noURL.GetSlack().Url = []string{"pay"}, "private"
		for name, spec := range map[string]*pb.AlertReceiverSpec{
			"a URL without a scheme":     noURL,
			"a heartbeat that is fast":   heartbeat(time.Second),
			"a negative interval":        heartbeat(-time.Minute),
			"a heartbeat with an owner":  withOwner,
			"no recipient":               email(func(e *pb.EmailReceiver) { e.To = nil }),
			"a header in a recipient":    email(func(e *pb.EmailReceiver) { e.To[0] += "\r\nBcc: b@example.test" }),
			"two addresses in one":       email(func(e *pb.EmailReceiver) { e.To[0] += ", b@example.test" }),
			"no sender":                  email(func(e *pb.EmailReceiver) { e.Username = "apikey" }),
			"no server":                  email(func(e *pb.EmailReceiver) { e.Server = "" }),
			"a URL for a server":         email(func(e *pb.EmailReceiver) { e.Server = "smtp://u:private@127.0.0.1" }),
			"a port that is too high":    email(func(e *pb.EmailReceiver) { e.Server = "127.0.0.1:65536" }),
			"an unknown kind of TLS":     email(func(e *pb.EmailReceiver) { e.Tls = "yes" }),
			"a password in the clear":    email(func(e *pb.EmailReceiver) { e.Tls = tlsNone }),
			"a user without a password":  email(func(e *pb.EmailReceiver) { e.Password = "" }),
			"a line break in a password": email(func(e *pb.EmailReceiver) { e.Password += "\n" }),
		} {
			if _, err := f.receivers.Apply(f.t.Context(), "r", spec, resource.Options{}); !errors.Is(err, errcode.Invalid) || strings.Contains(err.Error(), "private") {
				t.Errorf("%s: error = %v", name, err)
			}
		}
	})
}

func TestReceiver_NewTypesHideTheirCredentials(t *testing.T) {
	withFixture(t, func(f *fixture) {
		for i, spec := range []*pb.AlertReceiverSpec{slack(), discord(), heartbeat(0), email(func(*pb.EmailReceiver) {})} {
			f.add(fmt.Sprint("r", i), spec)
		}
		receivers, err := f.receivers.List(f.t.Context())
		var visible string
		for _, r := range receivers {
			visible += protojson.Format(r)
		}
		for _, d := range f.stored(KindReceiver.Name) {
			visible += string(d.Body)
		}
		if err != nil || strings.Contains(visible, "private-") || !strings.Contains(visible, "mailto:oncall@example.test") {
			t.Errorf("receivers = %s, %v", visible, err)
		}
		moved := email(func(e *pb.EmailReceiver) { e.Server, e.Password = "127.0.0.1:2", "(hidden)" })
		if _, err := f.receivers.Apply(f.t.Context(), "r3", moved, resource.Options{}); !errors.Is(err, errcode.Invalid) {
			t.Errorf("the stored password was kept for another server: %v", err)
		}
	})
}

func TestMailServer_Defaults(t *testing.T) {
	for _, tc := range []struct {
		server, tls string
		want        mailServer
	}{
		{"mail.example.test", "", mailServer{"mail.example.test", 587, tlsStart}},
		{"mail.example.test:465", "", mailServer{"mail.example.test", 465, tlsImplicit}},
		{"mail.example.test", tlsImplicit, mailServer{"mail.example.test", 465, tlsImplicit}},
		{"[::1]:25", tlsNone, mailServer{"::1", 25, tlsNone}},
	} {
		if got, ok := parseMailServer(&pb.EmailReceiver{Server: tc.server, Tls: tc.tls}); got != tc.want || !ok {
			t.Errorf("%s with %q = %+v, want %+v", tc.server, tc.tls, got, tc.want)
		}
	}
}

func acceptChat(f *fixture, r *http.Request, body []byte) (*http.Response, bool) {
	titles, ok := chatTitles(f.t, r, body)
	f.locked(func() { f.events[r.Host] = append(f.events[r.Host], titles...) })
	return httptest.NewRecorder().Result(), ok
}
