//go:build integration

package alerting

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/testutil/tlstest"
)

// receivedMail is a mail as the server has parsed it.
type receivedMail struct {
	From          string
	To            []string
	Headers       map[string]string
	Body          string
	Authenticated bool
}

// startSMTP runs aiosmtpd. It returns a receiver that uses it, and a function that waits for the next mail.
func startSMTP(t *testing.T, mode string) (*pb.AlertReceiverSpec, func() receivedMail) {
	cert, key := tlstest.Files(t, time.Hour, "localhost")
	cmd := exec.CommandContext(t.Context(), "/usr/bin/python3", "testdata/smtp_server.py", mode, cert, key) // it has Debian's modules
	cmd.Stderr = t.Output()
	out, err := cmd.StdoutPipe()
	if err = errors.Join(err, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	lines := json.NewDecoder(out)
	var port int
	if err := lines.Decode(&port); err != nil {
		t.Fatalf("aiosmtpd did not start; run `scripts/deps.sh integration`: %v", err)
	}
	ca, err := os.ReadFile(cert)
	if err != nil {
		t.Fatal(err)
	}
	spec := email(func(e *pb.EmailReceiver) {
		if e.Server, e.Tls = fmt.Sprint("localhost:", port), mode; mode == tlsNone {
			e.From, e.Username, e.Password = e.Username, "", ""
		}
	})
	spec.Ca = string(ca)
	return spec, func() (m receivedMail) {
		if err := lines.Decode(&m); err != nil {
			t.Fatal(err)
		}
		return m
	}
}

func outage() []notification {
	return []notification{{Alert: Alert{Alert: condition.NoHealthyInstances.Raise("Nothing is healthy."), Service: "web"}, phase: phaseFiring}}
}

func TestEmail_IsDelivered(t *testing.T) {
	for _, mode := range []string{tlsStart, tlsImplicit, tlsNone} {
		t.Run(mode, func(t *testing.T) {
			spec, next := startSMTP(t, mode)
			if err := unsealedReceiver(spec).send(t.Context(), 0, outage()); err != nil {
				t.Fatal(err)
			}
			m := next()
			if m.From != "fairlead@example.test" || !slices.Equal(m.To, []string{"oncall@example.test"}) || m.Authenticated != (mode != tlsNone) ||
				m.Headers["subject"] != "[critical] web: NoHealthyInstances" || !strings.Contains(m.Body, "Nothing is healthy.") ||
				!strings.Contains(m.Body, "#no-healthy-instances") {
				t.Errorf("mail = %+v", m)
			}
		})
	}
}

func TestEmail_KeepsTextOutOfHeaders(t *testing.T) {
	spec, next := startSMTP(t, tlsStart)
	text := "é =?utf-8?q?=0D=0ABcc:_k@example.test?= " + hostileText + "\r\n.\r\nRCPT TO:<l@example.test>\r\n" + strings.Repeat("x", 5000)
	batch := outage()
	batch[0].Alert = Alert{Alert: condition.CrashLoop.Raise("{cause}", text), Service: text}
	if err := unsealedReceiver(spec).send(t.Context(), 0, batch); err != nil {
		t.Fatal(err)
	}
	m := next()
	const headers = "auto-submitted content-transfer-encoding content-type date from message-id mime-version subject to"
	if got := strings.Join(slices.Sorted(maps.Keys(m.Headers)), " "); got != headers || len(m.To) != 1 {
		t.Errorf("headers = %s, to %v", got, m.To)
	}
	if subject := strings.TrimLeft(m.Headers["subject"], " "); strings.ContainsAny(subject, "\r\n") || !strings.HasPrefix(subject, "[warning] é") {
		t.Errorf("subject = %q", subject)
	}
	if !strings.HasPrefix(m.Headers["content-type"], "text/plain") || !strings.Contains(m.Body, strings.Repeat("x", 5000)) {
		t.Errorf("the body, of type %s, was cut short: %q", m.Headers["content-type"], m.Body)
	}
}

func TestEmail_RefusedRecipientHoldsUpNoOther(t *testing.T) {
	spec, next := startSMTP(t, tlsStart)
	spec.GetEmail().To = []string{"unknown@example.test", "On Call <oncall@example.test>"}
	r := unsealedReceiver(spec)
	if err := r.send(t.Context(), 0, outage()); err == nil || !strings.Contains(err.Error(), "no such mailbox") {
		t.Errorf("error = %v, want the server's", err)
	}
	if err := r.send(t.Context(), 1, outage()); err != nil || next().To[0] != "oncall@example.test" {
		t.Errorf("the second recipient got no mail: %v", err)
	}
}

func TestEmail_Fails(t *testing.T) {
	for name, tc := range map[string]struct {
		server string
		edit   func(*pb.AlertReceiverSpec)
		want   string
	}{
		"with a wrong password":  {tlsStart, func(s *pb.AlertReceiverSpec) { s.GetEmail().Password = "private-typo" }, "535"},
		"with an unknown CA":     {tlsStart, func(s *pb.AlertReceiverSpec) { s.Ca = "" }, "certificate"},
		"likewise, implicit TLS": {tlsImplicit, func(s *pb.AlertReceiverSpec) { s.Ca = "" }, "certificate"},
		"rather than omit TLS":   {tlsNone, func(s *pb.AlertReceiverSpec) { s.GetEmail().Tls = "" }, "STARTTLS"},
	} {
		t.Run(name, func(t *testing.T) {
			spec, _ := startSMTP(t, tc.server)
			tc.edit(spec)
			err := unsealedReceiver(spec).send(t.Context(), 0, outage())
			if err == nil || !strings.Contains(err.Error(), tc.want) || strings.Contains(err.Error(), "private") {
				t.Errorf("error = %v, want %q", err, tc.want)
			}
		})
	}
}

func TestEmail_SilentServerIsLeftWhenTheTermEnds(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		if conn, err := l.Accept(); err == nil {
			context.AfterFunc(t.Context(), func() { conn.Close() })
		}
		cancel()
	}()
	spec := email(func(e *pb.EmailReceiver) { e.Server = l.Addr().String() })
	if err := unsealedReceiver(spec).send(ctx, 0, outage()); !errors.Is(err, errNoResponse) {
		t.Errorf("error = %v", err)
	}
}
