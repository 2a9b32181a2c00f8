package manifest

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/testutil/requesttest"
)

// withRollout returns a manifest whose rollout settings start on line 7.
func withRollout(settings string) string {
	return "apiVersion: " + nativeAPIVersion + "\nkind: Service\nmetadata: {name: web}\n" +
		"spec: {template: {spec: {containers: [{image: 'web:1'}]}}}\nfairlead:\n  rollout:\n    " +
		strings.ReplaceAll(settings, "; ", "\n    ") + "\n"
}

func TestParse_RolloutErrorsNameTheirLine(t *testing.T) {
	for _, tc := range []struct {
		settings, field string
		line            int
	}{
		{"canary: [50, 5]", "canary", 7},
		{"canary: [5, 100]", "canary", 7},
		{"canary: [5%]", "canary[0]", 7},
		{"canary: [5]; pauseAt: [6]", "pauseAt", 8},
		{"canary: [5]; stepDuration: 1s", "stepDuration", 8},
		{"canary: [5]; stepDuration: 10m; stepTimeout: 1m", "stepTimeout", 9},
		{"canary: [5]; onInconclusive: skip", "onInconclusive", 8},
		{"canary: [5]; slowStart: true", "slowStart", 8},
		{"maxSurge: 1; minRequests: 5", "minRequests", 8},
		{"gates: [up == 1]", "gates", 7},
		{"canary: [5]; gates: [up]", "gates", 8},
		{"canary: [5]; gates: [up == 1]; autoRollback: false", "gates", 8},
		{"maxSurge: 0", "maxSurge", 7},
		{"canarry: [5]", "canarry", 7},
	} {
		file, problems := parseOne([]byte(withRollout(tc.settings)))
		if file != nil || len(problems) != 1 || problems[0].Path != rolloutPath+"."+tc.field || problems[0].Line != tc.line {
			t.Errorf("%s: problems = %+v, want one for %s on line %d", tc.settings, problems, tc.field, tc.line)
		}
	}
}

func TestParse_OnlyServicesHaveRollouts(t *testing.T) {
	const containers = "{containers: [{image: 'web:1'}]}"
	for kind, spec := range map[string]string{"WorkerPool": containers, "Job": "{template: {spec: " + containers + "}}"} {
		file, problems := parseOne([]byte("apiVersion: " + nativeAPIVersion + "\nkind: " + kind + "\nmetadata: {name: web}\n" +
			"spec: {template: {spec: " + spec + "}}\nfairlead: {rollout: {maxSurge: 1}}\n"))
		if file != nil || len(problems) != 1 || problems[0].Path != rolloutPath || problems[0].Reason != Unsupported {
			t.Errorf("%s: problems = %+v, want %s to be unsupported", kind, problems, rolloutPath)
		}
	}
}

func TestDiff_StrategyChangeKeepsTheTemplate(t *testing.T) {
	request := func(deployed *fairleadv1.Service, settings string) *fairleadv1.DeployRequest {
		req, err := mustParse(t, withRollout(settings)).Services[0].Request(&fairleadv1.GetServiceResponse{Service: deployed}, "", false)
		if err != nil {
			t.Fatal(err)
		}
		return req
	}
	deployed := requesttest.Stated(nil, request(nil, "canary: [5, 25]; maxSurge: 2"))
	req := request(deployed, "maxSurge: 25%; autoRollback: true; rollbackOnLatency: true; warmUp: 2m")
	want := []Difference{
		{"web", "auto rollback", "", "true"},
		{"web", "canary", "5%, 25%", ""},
		{"web", "latency rollback", "", "true"},
		{"web", "max surge", "2", "25%"},
		{"web", "warm-up", "", "2m0s"},
	}
	if got := Diff(deployed, requesttest.Stated(deployed, req), false); !slices.Equal(got, want) || !proto.Equal(req.GetTemplate(), deployed.GetTemplate()) {
		t.Errorf("Diff() = %q, want %q and the same template", got, want)
	}
}
