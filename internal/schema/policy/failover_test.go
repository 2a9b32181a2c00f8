package policy

import (
	"errors"
	"testing"

	"github.com/fairlead-platform/fairlead/view"
)

func TestFailover_Validation(t *testing.T) {
	us := []string{"us"}
	for name, c := range map[string]struct {
		failover *Failover
		protocol view.Protocol
		local    string
		valid    bool
	}{
		"off":          {nil, view.TCP, "", true},
		"valid":        {&Failover{[]string{"us", "ap"}, new(50)}, view.GRPC, "eu", true},
		"tcp":          {&Failover{Regions: us}, view.TCP, "eu", true},
		"no region":    {&Failover{Regions: us}, view.HTTP, "", false},
		"local region": {&Failover{Regions: us}, view.HTTP, "us", false},
		"empty":        {&Failover{}, view.HTTP, "eu", false},
		"duplicate":    {&Failover{Regions: []string{"us", "us"}}, view.HTTP, "eu", false},
		"bad name":     {&Failover{Regions: []string{"US"}}, view.HTTP, "eu", false},
		"zero spill":   {&Failover{us, new(0)}, view.HTTP, "eu", false},
		"large spill":  {&Failover{us, new(101)}, view.HTTP, "eu", false},
	} {
		p := DefaultPolicy()
		p.Failover, p.Protocol = c.failover, c.protocol
		if err := errors.Join(p.Validate(), p.Failover.CheckRegion(c.local)); (err == nil) != c.valid {
			t.Errorf("%s: error = %v, want valid = %t", name, err, c.valid)
		}
	}
}
