package manifest

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoregistry"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

func TestParseMessage_SpellsScalarsAsOtherFilesDo(t *testing.T) {
	var typed, clean pb.HealthContract
	err := ParseMessage("f", []byte("\ufeffprobeInterval: 3s\r\nramp: 2m\r\nhalfLife: '5'\r\nfailWhenStale: yes\r\nlatency: {floor: 20ms}"), &typed)
	if err != nil {
		t.Fatal(err)
	}
	if err := ParseMessage("f", []byte("{probeInterval: 3, ramp: 120, halfLife: 5, failWhenStale: true, latency: {floor: 0.02}}"), &clean); err != nil || !proto.Equal(&typed, &clean) {
		t.Errorf("got %v, want %v; %v", &typed, &clean, err)
	}
	for _, name := range inSeconds {
		if _, err := protoregistry.GlobalFiles.FindDescriptorByName(name); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestContract_ErrorsNameTheFileAndLine(t *testing.T) {
	for line, cause := range map[string]string{
		"\tself: true": "tab", "probeInterval: 1500ms": "whole number of seconds", "probeInterval: soon": "such as 30s",
		"minRequestVolume: 050": "leading zero", "halfLif: 5": "did you mean halfLife", "profile: {}": "set twice",
	} {
		text := "profile:\n  probe: true\n" + line + "\n"
		for _, err := range []error{
			ParseMessage("health.yaml", []byte(text), &pb.HealthContract{}),
			Assignment{Path: "health", Operator: "=", Value: text, File: "health.yaml"}.Apply(&pb.ServiceSettings{}),
		} {
			if got := fmt.Sprint(err); !strings.HasPrefix(got, "health.yaml:3: ") || !strings.Contains(got, cause) {
				t.Errorf("%q: error = %v, want line 3 and %q", line, err, cause)
			}
		}
	}
}

func TestParse_LimitsWhatVariablesAdd(t *testing.T) {
	env := fmt.Sprintf("env: [{name: A, value: %s}, {name: B, value: %s}]", strings.Repeat("a", maxReferencedBytes), strings.Repeat("$(A)", 100_000))
	if f, problems := parseOne([]byte(inContainer(env))); f != nil || !strings.Contains(fmt.Sprint(problems), "add more than 16 MiB") {
		t.Errorf("problems = %.300v", problems)
	}
}
