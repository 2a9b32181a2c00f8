package federation

import (
	"fmt"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/view"
)

func TestRoute(t *testing.T) {
	const (
		local      = "[a-1:0.90 z-1:0.10]"
		viaGateway = "[a-1:0.90(standby) activator/@gateway/10.0.0.9:80:1.00 z-1:0.10(standby)]"
	)
	off := Signal{Sequence: 1, Regions: map[string]RegionSignal{"eu": {Off: true, OffSequence: 1}}}
	for name, c := range map[string]struct {
		edit      func(*view.Service)
		signal    Signal
		tag, want string
	}{
		"healthy":        {want: local},
		"spilling":       {edit: func(v *view.Service) { v.Failover.Regions[0].HealthyPercent = 69 }, want: viaGateway},
		"shifting back":  {edit: func(v *view.Service) { v.Failover.Regions[0].AdmitPercent = 99 }, want: viaGateway},
		"signal":         {signal: off, want: viaGateway},
		"tag":            {signal: off, tag: "canary", want: "[z-1:1.00]"},
		"no usable peer": {signal: off, edit: func(v *view.Service) { v.Failover.Regions[1].HealthyPercent = 0 }, want: local},
		"no gateway":     {signal: off, edit: func(v *view.Service) { v.Failover.Gateways = nil }, want: local},
		"mTLS":           {signal: off, edit: func(v *view.Service) { v.Endpoints[0].MTLS = true }, want: local},
		"mTLS gateway": {signal: off, want: viaGateway, edit: func(v *view.Service) {
			v.Endpoints[0].MTLS, v.Failover.Gateways[0] = true, view.MTLSScheme+v.Failover.Gateways[0]
		}},
		"no instances": {signal: off, edit: func(v *view.Service) { v.Endpoints, v.Shares = nil, nil }, want: "[activator/@gateway/10.0.0.9:80:1.00]"},
	} {
		t.Run(name, func(t *testing.T) {
			v := &view.Service{Name: "s", Endpoints: []view.Endpoint{
				{ID: "a-1", Revision: "a", Address: "10.0.0.1:80", Weight: 1000}, {ID: "z-1", Revision: "z", Address: "10.0.0.2:80", Weight: 1000},
			}}
			v.Shares = []view.Share{{Percent: 90, Revisions: []string{"a"}}, {Percent: 10, Revisions: []string{"z"}}}
			v.Tags = []view.Tag{{Name: "canary", Revisions: []string{"z"}}}
			v.Failover = view.Failover{MaxSpillPercent: 100, Gateways: []string{"10.0.0.9:80"}, Regions: []view.RegionStatus{
				{Name: "eu", HealthyPercent: 100, AdmitPercent: 100}, {Name: "us", HealthyPercent: 100, AdmitPercent: 100},
			}}
			if c.edit != nil {
				c.edit(v)
			}
			before := fmt.Sprint(*v)
			var got []string
			for _, x := range balance.Targets(Route(v, c.signal), c.tag, "") {
				got = append(got, fmt.Sprintf("%s:%.2f%s", x.ID, x.Share, map[bool]string{true: "(standby)"}[x.Standby]))
			}
			if fmt.Sprint(got) != c.want {
				t.Errorf("targets = %v, want %s", got, c.want)
			}
			if after := fmt.Sprint(*v); after != before {
				t.Errorf("Route changed its argument to %s", after)
			}
		})
	}
}
