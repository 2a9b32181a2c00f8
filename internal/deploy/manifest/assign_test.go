package manifest

import (
	"errors"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

func TestAssignment(t *testing.T) {
	for _, c := range []struct {
		kind        string
		assignments string // separated by semicolons
		want        string // the spec as JSON, or the start of the error
	}{
		{"Service", "policy.owner=a=b", `{"policy":{"owner":"a=b"}}`},
		{"Service", "policy.owner={x}-", `{"policy":{"owner":"{x}-"}}`},
		{"Service", "policy.owner=a;policy.zonePolicy=any;policy.owner-", `{"policy":{"zonePolicy":"any"}}`},
		{"Service", "policy.owner=a;policy={zonePolicy: any}", `{"policy":{"zonePolicy":"any"}}`},
		{"Service", "health=# a file\nhalfLife: 4\nramp: 0", `{"health":{"halfLife":4,"ramp":0}}`},
		{"Service", "policy.failover.regions-", `{}`},
		{"Service", "exposure={}", `{"exposure":{}}`},
		{"Service", "policy.labels.a.b/c=1;policy.labels.d=2;policy.labels.d-", `{"policy":{"labels":{"a.b/c":"1"}}}`},
		{"Service", "sources=a,b;sources+=b,c;sources-=a", `{"sources":[{"name":"b"},{"name":"c"}]}`},
		{"Service", "sources={name: k-ns, kubernetes: {source: k}};sources+=k/ns,b;sources-=k/ns", `{"sources":[{"name":"b"}]}`},
		{"Service", "sources=a;sources=", `{}`},
		{"Service", "sources=[a, 'b,c']", `{"sources":[{"name":"a"},{"name":"b,c"}]}`},
		{"Service", "endpoints=a:1,[::1]:2;endpoints-=a:1", `{"endpoints":[{"address":"[::1]:2"}]}`},
		{"Service", "endpoints+={address: 'a:1', zone: z}", `{"endpoints":[{"address":"a:1","zone":"z"}]}`},
		{"Service", "health.failureCodes.http=500,502-504", `{"health":{"failureCodes":{"http":[500,"502-504"]}}}`},
		{"Queue", "maxAttempts=0;leaseDuration=1d", `{"maxAttempts":0,"leaseDuration":"86400s"}`},
		{"Source", "kubernetes={};ecs.cluster=c", `{"ecs":{"cluster":"c"}}`},
		{"DrillSchedule", "off=true", `{"off":true}`},

		{"Service", "policy", "an argument assigns no field"},
		{"Service", "policy.ownr=a", "policy.ownr: unknown field; did you mean owner?"},
		{"Service", "protocol=tcp", "protocol: unknown field; it belongs under policy"},
		{"Service", "policy.ownr-", "policy.ownr: unknown field"},
		{"Service", "policy.owner+=a", "policy.owner: is not a list"},
		{"Service", "policy.owner.name=a", "policy.owner: has no fields"},
		{"Service", "endpoints.zone=a", "endpoints: has no fields"},
		{"Service", "policy=a", "policy: must be a mapping"},
		{"Service", "policy={a", "policy: invalid YAML"},
		{"Service", "sources-=a", "sources: does not contain"},
		{"Queue", "maxAttempts=-1", "maxAttempts: must be a whole number"},
		{"Queue", "leaseDuration=5", "leaseDuration: must be a duration"},
	} {
		spec := apikind.Lookup(c.kind).NewSpec()
		var err error
		for text := range strings.SplitSeq(c.assignments, ";") {
			a, parseErr := ParseAssignment(text)
			if err = errors.Join(err, parseErr); err == nil {
				err = a.Apply(spec)
			}
		}
		got := compactJSON(spec)
		if input, ok := errors.AsType[*naming.InputError](err); ok {
			got = input.Error()
		}
		if !strings.HasPrefix(got, c.want) {
			t.Errorf("%s %s\ngot  %s\nwant %s", c.kind, c.assignments, got, c.want)
		}
	}
}
