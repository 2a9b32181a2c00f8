package workloadpb

import (
	"strings"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

func TestHideCredentials(t *testing.T) {
	for name, template := range map[string]*pb.Template{
		"an argument of the command": {Command: []string{"redis-cli"}, Container: &pb.Container{Args: []string{"-a", "plum"}}},
		"a probe's query":            {ReadinessProbe: &pb.Probe{Path: "/up?api_key=plum"}},
	} {
		if HideCredentials(template); strings.Contains(template.String(), "plum") {
			t.Errorf("%s is shown: %v", name, template)
		}
	}
}
