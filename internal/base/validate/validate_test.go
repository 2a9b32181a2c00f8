package validate

import (
	"errors"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

func TestAddress_AcceptsOnlyCanonicalSpelling(t *testing.T) {
	for _, s := range []string{"10.0.0.1:80", "[::1]:65535", "[::]:80", "db-1.example:5432", "3f2a:80"} {
		if err := Address(s); err != nil {
			t.Error(err)
		}
	}
	for _, s := range []string{
		"", "a", ":80", "a:0", "a:080", "a:+80", "a:65536", "A:80", "a.:80", "[a]:80", "u@a:80",
		"010.0.0.1:80", "127.1:80", "2130706433:80", "0x7f000001:80", "a\n:80",
		"[0:0::1]:80", "[::ffff:10.0.0.1]:80", "[::1%lo]:80", strings.Repeat("a.", 200) + "a:80",
	} {
		if Address(s) == nil {
			t.Errorf("%q was accepted", s)
		}
	}
}

func TestRequest_RejectsFieldsOutOfBounds(t *testing.T) {
	long := strings.Repeat("x", 10_000)
	for name, m := range map[string]proto.Message{
		"nested":       &pb.HostReport{Instances: []*pb.InstanceReport{{}, {Id: long}}},
		"list element": &pb.HostReport{Removed: []string{"\x1b[2J", "ok"}},
		"list length":  &pb.HostReport{Removed: make([]string, maxElements+1)},
		"map key":      &pb.SetTrafficRequest{Tags: map[string]string{long: "a"}},
		"map value":    &pb.SetTrafficRequest{Tags: map[string]string{"a": long}},
		"bytes":        &pb.RenewRequest{CsrPem: []byte(long)},
	} {
		if err := Request(m); !errors.Is(err, errcode.Invalid) || len(err.Error()) > 200 {
			t.Errorf("%s: %.200v", name, err)
		}
	}
}

func TestRequest_ShortensDiagnostics(t *testing.T) {
	got := &pb.InstanceReport{Detail: "a\nb", LastLines: []string{strings.Repeat("€", maxTextBytes)}}
	want := &pb.InstanceReport{Detail: "a b", LastLines: []string{strings.Repeat("€", maxTextBytes/3)}}
	if err := Request(got); err != nil || !proto.Equal(got, want) {
		t.Errorf("got %.100v, %v", got, err)
	}
}

func TestRequest_AllowsTheRulesOfALostRoute(t *testing.T) {
	text := strings.Repeat("x", 100_000)
	served := &pb.ServedRoutes{Routes: []*pb.Route{{Rules: text}}}
	if err := Request(served); err != nil || served.Routes[0].Rules != text {
		t.Errorf("error = %v, with %d bytes left", err, len(served.Routes[0].Rules))
	}
}

func TestRequest_AllowsArbitraryCommands(t *testing.T) {
	template := &pb.Template{Command: []string{strings.Repeat("echo\n", 1000)}}
	if err := Request(&pb.DeployRequest{Template: template}); err != nil {
		t.Error(err)
	}
}

// Rejecting one of these messages would close the sender's stream.
func TestRequest_NeverRejectsFreeText(t *testing.T) {
	text := strings.Repeat("\t\x1b[31m\u00a0\n", maxTextBytes)
	for _, m := range []proto.Message{
		&pb.InstanceReport{Detail: text, ExitStatus: text, PreviousExit: text, LastLines: []string{text}},
		&pb.DependencyReport{Name: text, Detail: text},
		&pb.HostCapacity{UnschedulableReason: text},
		&pb.CommandResult{Error: text},
		&pb.SendLogRequest{Error: text},
		&pb.ProbeSample{Detail: text},
		&pb.RouteAck{PersistError: text},
		&pb.ServiceRejection{Reason: text},
		&pb.AppliedView{NackReason: text},
		&pb.RosterEntry{Library: text, NackReason: text},
	} {
		if err := Request(m); err != nil || proto.Size(m) >= len(text) {
			t.Errorf("Request(%T) = %v with %d bytes left, want it shortened", m, err, proto.Size(m))
		}
	}
}

// A renamed field would silently revert to the default rule.
func TestRules_NameExistingFields(t *testing.T) {
	exists := map[string]bool{}
	protoregistry.GlobalTypes.RangeMessages(func(mt protoreflect.MessageType) bool {
		if m := mt.Descriptor(); m.ParentFile().Package() == "fairlead.v1" {
			for i := range m.Fields().Len() {
				name := string(m.Fields().Get(i).Name())
				exists[name], exists[string(m.Name())+"."+name] = true, true
			}
		}
		return true
	})
	for name := range stringRules {
		if !exists[name] {
			t.Errorf("stringRules has unknown field %s", name)
		}
	}
	for name := range checkedByHandler {
		if !exists[name] {
			t.Errorf("checkedByHandler has unknown field %s", name)
		}
	}
}

func BenchmarkRequest_1000Outcomes(b *testing.B) {
	m := &pb.ReportOutcomesRequest{}
	for range 1000 {
		m.Rows = append(m.Rows, &pb.InstanceOutcomes{Instance: "01ARZ3NDEKTSV4RRFFQ69G5FAV", Ok: 1})
	}
	for b.Loop() {
		if err := Request(m); err != nil {
			b.Fatal(err)
		}
	}
}
