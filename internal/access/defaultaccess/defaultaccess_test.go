package defaultaccess

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table/tabletest"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/exposure"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

func TestApply_DenyNeedsAnEmptyReport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st := memory.Open(memory.Options{})
		defer st.Close()
		reasons := map[string]exposure.Access{"shop": {Reason: exposure.ReasonPublic}, "admin": {Reason: exposure.ReasonClusterLocal}}
		var declared []string
		m := &Manager{
			Store: tabletest.Open(t, st), Observer: &Observer{}, Exists: func(context.Context, string) error { return nil },
			Sinks: func() ([]authz.Use, error) { return []authz.Use{{Service: "pay", Caller: "sink/edge"}}, nil },
			Access: func(_ context.Context, name string) (exposure.Access, error) {
				return exposure.Access{Service: name, Reason: reasons[name].Reason, Callers: declared}, nil
			},
		}
		m.MTLS = &MTLS{Writer: &desired.Writer{Store: m.Store, State: &state.Reader{Store: m.Store}}}
		modes := tabletest.Register(&resource.Registry{DB: m.Store}, Kind, m)
		set := func(mode authz.Mode, force bool, want errcode.Code) {
			t.Helper()
			_, err := modes.Apply(t.Context(), apikind.Singleton, &pb.DefaultAccessSpec{Mode: string(mode)}, resource.Options{Force: force})
			if errcode.CodeOf(err) != want {
				t.Fatalf("Apply(%s) = %v, want code %q", mode, err, want)
			}
		}
		set("block", true, errcode.Invalid)
		set(authz.Deny, false, "") // there are no services yet
		set(authz.Allow, false, "")
		var tx records.Tx
		records.Put(&tx, ownership.Kind, "pay", 0, ownership.Record{Source: ownership.Static})
		if err := tx.Commit(t.Context(), m.Store); err != nil {
			t.Fatal(err)
		}
		set(authz.Deny, false, errcode.Conflict)
		set(authz.Report, false, "")
		for _, u := range []authz.Use{
			{Service: "pay", Caller: "service/web"},
			{Service: "shop", Caller: "agent/m1/job"},
			{Service: "shop", Caller: "gateway/g", Anonymous: true},
			{Service: "admin", Caller: "gateway/g", Anonymous: true},
			{Service: "db", Caller: "dns/r1", Anonymous: true},
			{Service: "db", Caller: "service/web"},
		} {
			m.Observer.Record(u)
		}
		s, err := m.Status(t.Context(), "")
		var got []string
		for _, a := range s.Services {
			got = append(got, fmt.Sprintf("%s %d %v %s", a.Service, len(a.Callers), a.Allow, a.Expose))
		}
		const want = "admin 1 [] cluster-local, db 2 [service/web] , pay 2 [service/web sink/edge] , shop 1 [agent/m1/job] public"
		if strings.Join(got, ", ") != want || err != nil {
			t.Errorf("Status = %q, %v; want %q", got, err, want)
		}
		set(authz.Deny, false, errcode.Conflict)
		set(authz.Deny, true, "")
		set(authz.Report, false, "")
		declared = []string{authz.Everyone}
		set(authz.Deny, false, "")
	})
}
