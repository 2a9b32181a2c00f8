package workload

import (
	"testing"
	"time"
)

func TestValidate_RejectsUnusableSmokeTests(t *testing.T) {
	for name, bad := range map[string]Template{
		"job":              {Kind: JobWorkload, SmokeTest: []string{"x"}},
		"only a timeout":   {SmokeTestTimeout: 1},
		"negative timeout": {SmokeTest: []string{"x"}, SmokeTestTimeout: -1},
		"too long":         {SmokeTest: []string{"x"}, SmokeTestTimeout: 2 * time.Hour},
		"no program":       {SmokeTest: []string{""}},
		"a NUL byte":       {SmokeTest: []string{"x", "\x00"}},
	} {
		if bad.Command = []string{"app"}; bad.Validate() == nil {
			t.Errorf("%s: the template is valid", name)
		}
	}
}
