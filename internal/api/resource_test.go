package api

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/alerting"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/deploy/jobcontroller"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/taskqueue"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Parts of an ApplyResourcesRequest, as JSON.
const (
	mailQueue   = `{"name": "mail", "queue": {"maxAttempts": 3}}`
	payQueue    = `{"name": "pay-q", "queue": {}}`
	payHealth   = `{"name": "pay-api", "service": {"health": {"ramp": 120}}}`
	viewerUser  = `{"name": "vic", "user": {"grants": [{"role": "viewer"}]}}`
	reportMode  = `{"defaultAccess": {"mode": "report"}}`
	podsBinding = `{"name": "pods", "binding": {"awsRole": "arn:aws:iam::123456789012:role/pods", "caller": "pods"}}`
	payDeploy   = `"deploys": [{"service": "pay-api", "template": {"command": ["app"]}}]`
	payJob      = `"jobs": [{"job": "pay-job", "spec": {"template": {"command": ["app"]}}}]`
	paySecret   = `"secrets": [{"name": "pay-key", "values": {"k": "aHVudGVyMg=="}}]`
)

func resources(list ...string) string { return `"resources": [` + strings.Join(list, ", ") + `]` }

func receiver(password string) string {
	return `{"name": "am", "alertReceiver": {"alertmanager": {"urls": ["http://127.0.0.1:1"], "username": "u", "password": "` + password + `"}}}`
}

// resourceFixture is a fixture with queues, jobs, alert receivers and an audit log. It calls as ann,
// an administrator.
type resourceFixture struct {
	*fixture
	client fairleadv1connect.ResourceServiceClient
	reads  *readLog
}

func newResourceFixture(t *testing.T) resourceFixture {
	reads := &readLog{Store: memory.Open(memory.Options{})}
	w := newFixture(t, audit.Store{Store: reads})
	elector := leader.New(leader.Config{Store: w.st, Tables: w.st, ExclusiveStore: true})
	queues := taskqueue.New(elector, taskqueue.Config{Store: w.st})
	jobs := jobcontroller.New(elector, jobcontroller.Config{Queues: queues, Placer: emptyCluster{}, HostStates: func() []fleet.HostState { return nil }})
	var running sync.WaitGroup
	started := make(chan struct{})
	running.Go(func() {
		elector.Run(t.Context(), queues, jobs, leader.Func(func(context.Context, *leader.Term) { close(started) }))
	})
	t.Cleanup(running.Wait)
	<-started
	if _, err := queues.List(w.ctx); err != nil {
		t.Fatal(err)
	}
	w.configure(func(c *Config) { c.Queues, c.Jobs, c.Audit = queues, jobs, audit.NewRecorder(c.Store, nil) })
	resource.Register(w.api.Kinds, alerting.KindReceiver, w.config.Alerts)
	return resourceFixture{w, w.resources, reads}
}

type emptyCluster struct{ jobcontroller.Placer }

func (emptyCluster) Place(context.Context, func(*service.ClusterState) error) error { return nil }

// as returns a copy of w that calls as the user bob.
func (w resourceFixture) as(grants ...rbac.Grant) resourceFixture {
	server := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		w.ServeHTTP(rw, r.WithContext(asUser(r.Context(), grants...)))
	}))
	w.t.Cleanup(server.Close)
	w.client = fairleadv1connect.NewResourceServiceClient(server.Client(), server.URL)
	return w
}

func (w resourceFixture) apply(fields ...string) (*pb.ApplyResourcesResponse, error) {
	w.t.Helper()
	req := &pb.ApplyResourcesRequest{}
	if err := protojson.Unmarshal([]byte("{"+strings.Join(fields, ", ")+"}"), req); err != nil {
		w.t.Fatal(err)
	}
	resp, err := w.client.ApplyResources(w.ctx, req)
	return resp, errcode.FromConnect(err)
}

// mustApply returns the results, such as "Queue/mail created, User/vic unchanged".
func (w resourceFixture) mustApply(fields ...string) string {
	w.t.Helper()
	resp, err := w.apply(fields...)
	if err != nil {
		w.t.Fatalf("%s: %v", fields, err)
	}
	return strings.Join(wire.MapSlice(resp.GetResults(), func(r *pb.ResourceResult) string {
		return r.Kind + "/" + r.Name + " " + strings.ToLower(strings.TrimPrefix(r.Action.String(), "ACTION_"))
	}), ", ")
}

func (w resourceFixture) expectApply(want string, fields ...string) {
	w.t.Helper()
	if got := w.mustApply(fields...); got != want {
		w.t.Errorf("%s:\n got %s\nwant %s", fields, got, want)
	}
}

// expectSpec compares a resource's spec with JSON.
func (w resourceFixture) expectSpec(ref, want string) {
	w.t.Helper()
	r, err := w.get(ref)
	if err != nil {
		w.t.Fatal(err)
	}
	k, got := apikind.SpecOf(r)
	if spec := k.NewSpec(); protojson.Unmarshal([]byte(want), spec) != nil || !proto.Equal(got, spec) {
		w.t.Errorf("%s = %v, want %s", ref, got, want)
	}
}

// state returns the store's contents without the audit log.
func (w resourceFixture) state() string {
	lines := strings.Split(w.dumpStore(), "\n")
	return strings.Join(slices.DeleteFunc(lines, func(s string) bool { return strings.HasPrefix(s, audit.Kind.Name+"/") }), "\n")
}

// takeAudit removes and returns the audit records.
func (w resourceFixture) takeAudit() []audit.Record {
	docs, _, err := w.st.List(w.ctx, store.Query{Kind: audit.Kind.Name})
	if err != nil {
		w.t.Fatal(err)
	}
	return wire.MapSlice(docs, func(d store.Document) audit.Record {
		w.erase(d.Kind, d.Name)
		r, _ := audit.Kind.Decode(d.Body)
		return r
	})
}

func TestResources_StaleVersionNamesTheOtherWriter(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ kind, name, first, second string }{
		{"queue", "mail", `{"maxAttempts": 3}`, `{"maxAttempts": 4}`},
		{"service", "pay", `{"health": {"ramp": 120}}`, `{"policy": {"owner": "pay"}}`},
		{"user", "vic", `{"grants": [{"role": "viewer"}]}`, `{"grants": [{"role": "deployer"}]}`},
		{"defaultAccess", "default", `{"mode": "report"}`, `{"mode": "allow"}`},
		{"binding", "b", `{"awsRole": "arn:aws:iam::123456789012:role/a", "caller": "a"}`, `{"awsRole": "arn:aws:iam::123456789012:role/a", "caller": "b"}`},
	} {
		t.Run(tc.kind, func(t *testing.T) {
			w := newResourceFixture(t)
			write := func(w resourceFixture, version uint64, spec string) (uint64, error) {
				resp, err := w.apply(resources(fmt.Sprintf(`{"name": %q, "version": %d, %q: %s}`, tc.name, version, tc.kind, spec)))
				if err != nil {
					return 0, err
				}
				return resp.Results[0].Version, nil
			}
			stale, err := write(w, 0, tc.first)
			current, bobErr := write(w.as(rbac.Grant{Role: rbac.Admin}), stale, tc.second)
			if r, _ := w.get(tc.kind + "/" + tc.name); err != nil || bobErr != nil || r.GetVersion() != current || r.GetUpdatedBy() != "bob" {
				t.Fatalf("after versions %d (%v) and %d (%v), the resource is %v", stale, err, current, bobErr, r)
			}
			before := w.state()
			for _, version := range []uint64{0, stale} {
				_, applyErr := write(w, version, tc.first)
				_, deleteErr := w.client.DeleteResource(w.ctx, &pb.DeleteResourceRequest{Kind: tc.kind, Name: tc.name, Version: &version})
				for _, err := range []error{applyErr, errcode.FromConnect(deleteErr)} {
					if errcode.CodeOf(err) != errcode.Conflict || !errcode.HasReason(err, apikind.ReasonStaleVersion) || !strings.Contains(err.Error(), "bob") {
						t.Errorf("version %d: %v, want a conflict that names bob", version, err)
					}
				}
			}
			if w.state() != before {
				t.Error("a stale write changed the store")
			}
		})
	}
}

func TestResources_OneBadItemWritesNothing(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	admin, before := rbac.Grant{Role: rbac.Admin}, w.state()
	for name, tc := range map[string]struct {
		grant rbac.Grant
		bad   string
		want  errcode.Code
	}{
		"invalid spec":       {admin, `{"defaultAccess": {"mode": "never"}}`, errcode.Invalid},
		"invalid name":       {admin, `{"name": "Web", "service": {}}`, errcode.Invalid},
		"no name":            {payDeployer, `{"service": {}}`, errcode.Invalid},
		"no kind":            {admin, `{"name": "web"}`, errcode.Invalid},
		"declared twice":     {admin, payQueue, errcode.Invalid},
		"name of the job":    {admin, `{"name": "pay-job", "service": {}}`, errcode.Invalid},
		"job's queue":        {payDeployer, `{"name": "pay-job/shared", "queue": {}}`, errcode.Forbidden},
		"missing credential": {admin, receiver(apikind.Hidden), errcode.Invalid},
		"stale version":      {admin, `{"name": "web", "version": 7, "service": {}}`, errcode.Conflict},
		"other service":      {payDeployer, `{"name": "web", "service": {}}`, errcode.Forbidden},
		"other queue":        {payDeployer, mailQueue, errcode.Forbidden},
		"cluster setting":    {payDeployer, reportMode, errcode.Forbidden},
		"endpoints":          {payDeployer, `{"name": "pay-ext", "service": {"endpoints": [{"address": "a.example:1"}]}}`, errcode.Forbidden},
	} {
		_, err := w.as(tc.grant).apply(paySecret, payDeploy, payJob, resources(payQueue, payHealth, tc.bad), `"set": "a"`)
		if errcode.CodeOf(err) != tc.want || w.state() != before {
			t.Fatalf("%s: %v, want %s; the store has:\n%s", name, err, tc.want, w.state())
		}
	}
	w.as(payDeployer).expectApply("Secret/pay-key created, Queue/pay-q created, Service/pay-api updated",
		paySecret, payDeploy, payJob, resources(payQueue, payHealth))
}

func TestResources_DryRunReportsButWritesNothing(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	for _, step := range []struct {
		fields []string
		want   string
	}{
		{
			[]string{paySecret, payDeploy, payJob, resources(reportMode, podsBinding, mailQueue, viewerUser, receiver("a"))},
			"Secret/pay-key created, User/vic created, Queue/mail created, IdentityBinding/pods created, AlertReceiver/am created, DefaultAccess/default updated",
		},
		{
			[]string{resources(strings.Replace(mailQueue, "3", "4", 1), viewerUser, payHealth)},
			"User/vic unchanged, Queue/mail updated, Service/pay-api updated",
		},
		{
			[]string{`"prune": true, "force": true`},
			"AlertReceiver/am deleted, IdentityBinding/pods deleted, Workload/pay-api deleting, Workload/pay-job deleting, " +
				"Queue/mail deleted, User/vic deleted, Secret/pay-key deleted",
		},
	} {
		before, fields := w.dumpStore(), append(step.fields, `"set": "a"`)
		w.expectApply(step.want, append(fields, `"dryRun": true`)...)
		for kind, name := range map[string]string{"queue": "mail", "user": "vic", "binding": "pods", "default-access": ""} {
			_, _ = w.client.DeleteResource(w.ctx, &pb.DeleteResourceRequest{Kind: kind, Name: name, DryRun: true, Force: true})
		}
		if revoked, _ := w.api.Enrollment.Revocations.List(); w.dumpStore() != before || len(revoked) > 0 {
			t.Fatalf("%s: a dry run revoked %q, or changed the store from\n%s\nto\n%s", fields, revoked, before, w.dumpStore())
		}
		w.expectApply(step.want, fields...)
	}
}

func TestResources_PagesHaveOnlyWhatTheCallerMayRead(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	for _, name := range []string{"web", "pay-c", "pay-a", "index", "pay-b"} {
		w.mustApply(resources(`{"name": "` + name + `", "service": {"policy": {"owner": "` + strings.Replace(name, "index", "search", 1) + `"}}}`))
	}
	viewer := rbac.Grant{Role: rbac.Viewer}
	for _, tc := range []struct {
		grant rbac.Grant
		size  int32
		want  string
	}{
		{viewer, 0, "[[index pay-a pay-b pay-c web]]"},
		{viewer, 5, "[[index pay-a pay-b pay-c web]]"},
		{viewer, 2, "[[index pay-a] [pay-b pay-c] [web]]"},
		{payDeployer, 2, "[[pay-a pay-b] [pay-c]]"},
		{payDeployer, 3, "[[pay-a pay-b pay-c]]"},
		{searchDeployer, 1, "[[index]]"},
	} {
		var pages [][]string
		for req, client := (&pb.ListResourcesRequest{Kind: "services", PageSize: tc.size}), w.as(tc.grant).client; pages == nil || req.PageToken != ""; {
			page, err := client.ListResources(w.ctx, req)
			if err != nil {
				t.Fatal(err)
			}
			pages, req.PageToken = append(pages, wire.MapSlice(page.Resources, (*pb.Resource).GetName)), page.NextPageToken
		}
		if got := fmt.Sprint(pages); got != tc.want {
			t.Errorf("%s, size %d: pages = %s, want %s", tc.grant, tc.size, got, tc.want)
		}
	}
	for _, req := range []*pb.ListResourcesRequest{{Kind: "service", PageSize: -1}, {Kind: "nothing"}} {
		if _, err := w.client.ListResources(w.ctx, req); errcode.CodeOf(errcode.FromConnect(err)) != errcode.Invalid {
			t.Errorf("%v: %v, want Invalid", req, err)
		}
	}
}

func TestResources_WatchSendsChangesInScope(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	w.mustApply(resources(payQueue, mailQueue))
	stream, err := w.as(payDeployer).client.WatchResources(w.ctx, &pb.WatchResourcesRequest{Kind: "queue"})
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Close()
	for _, step := range []struct{ apply, remove, want string }{
		{want: "[pay-q] []"},
		{apply: resources(`{"name": "pay-r", "queue": {}}`, `{"name": "other", "queue": {}}`), want: "[pay-r] []"},
		{remove: "queue/mail"},
		{apply: resources(payHealth, payQueue)},
		{apply: resources(`{"name": "pay-q", "queue": {"maxAttempts": 2}}`), want: "[pay-q] []"},
		{remove: "queue/pay-r", want: "[] [pay-r]"},
	} {
		if step.apply != "" {
			w.mustApply(step.apply)
		} else if step.remove != "" && w.remove(step.remove) != nil {
			t.Fatal("cannot delete", step.remove)
		}
		// A queue changes just before its metadata, so the previous change may be reported a second time.
		for got := ""; got != step.want; {
			if !stream.Receive() {
				t.Fatalf("waiting for %s: %v", step.want, stream.Err())
			}
			if got = fmt.Sprint(wire.MapSlice(stream.Msg().Resources, (*pb.Resource).GetName), stream.Msg().Deleted); !strings.Contains(got, "pay-") ||
				strings.Contains(got, "mail") || strings.Contains(got, "other") {
				t.Fatalf("received %s, want %s", got, step.want)
			}
		}
	}
}

func TestResources_MergeKeepsWhatOthersHaveSet(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	const health, owner, exposure = `"health": {"ramp": 120}`, `"policy": {"owner": "pay"}`, `"exposure": {"idempotent": true}`
	for _, step := range []struct {
		merge      bool
		spec, want string
	}{
		{false, owner, owner},
		{true, health, health + "," + owner},
		{true, exposure, exposure + "," + owner}, // the previous merge had set health
		{true, `"policy": {"zonePolicy": "any"}`, `"policy": {"zonePolicy": "any"}`},
		{false, health, health},
	} {
		w.mustApply(resources(`{"name": "pay", "service": {`+step.spec+`}}`), fmt.Sprint(`"merge": `, step.merge))
		w.expectSpec("service/pay", "{"+step.want+"}")
	}
}

func TestResources_MergeRemovesOnlyTheFieldsOfItsOwnSet(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	const health, callers = `"health": {"ramp": 120}`, `"policy": {"allowedCallers": ["service/web"]}`
	for _, step := range []struct{ set, spec, want string }{
		{"platform", callers, callers},
		{"app", health, health + "," + callers},
		{"app", "", callers},
		{"app", callers, callers},
		{"app", "", callers}, // the other set still declares it
		{"", "", callers},
		{"platform/file.yaml", health, health},
	} {
		w.mustApply(resources(`{"name": "pay", "service": {`+step.spec+`}}`), `"merge": true, "openedServices": ["pay"], "set": "`+step.set+`"`)
		w.expectSpec("service/pay", "{"+step.want+"}")
	}
}

func TestResources_RepairingOneSettingKeepsTheOthers(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	const health, others = `"health": {"ramp": 120}`, `"policy": {"allowedCallers": ["service/web"]}, "endpoints": [{"address": "a.example:1"}]`
	w.mustApply(resources(`{"name": "pay", "service": {` + others + `}}`))
	w.put(ownership.ContractKind, "pay", "corrupt")
	if r, err := w.get("service/pay"); err != nil || len(r.Problems) != 1 || r.Problems[0].Reason != resource.ReasonCorrupt {
		t.Errorf("corrupt settings = %v, %v", r, err)
	}
	w.mustApply(resources(`{"name": "pay", "service": {` + health + `}}`))
	w.expectSpec("service/pay", "{"+health+","+others+"}")

	w.put(policy.Kind.Name, "pay", "corrupt")
	before := w.state()
	if _, err := w.apply(resources(`{"name": "pay", "service": {"health": {"ramp": 180}}}`)); errcode.CodeOf(err) != errcode.NeedsOperator || w.state() != before {
		t.Errorf("a corrupt policy must not become the default, which allows all callers: %v", err)
	}
}

func TestResources_PruneRemovesOnlyWhatTheSetCreated(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	queue := func(name string) string { return `{"name": "` + name + `", "queue": {}}` }
	w.mustApply(resources(queue("by-hand"), queue("adopted")))
	w.mustApply(`"set": "a"`, payDeploy, resources(queue("kept"), queue("dropped"), queue("adopted"), queue("shared"), queue("recreated"), viewerUser, reportMode))
	w.mustApply(`"set": "a/sub"`, resources(queue("below")))
	w.mustApply(`"set": "ab"`, resources(queue("sibling"), queue("shared")))
	if err := w.remove("queue/recreated"); err != nil {
		t.Fatal(err)
	}
	w.mustApply(resources(queue("recreated")))
	w.expectApply("Queue/kept unchanged, Workload/pay-api deleting, Queue/below deleted, Queue/dropped deleted, User/vic deleted",
		`"set": "a", "prune": true`, resources(queue("kept")))
	w.expectApply("Queue/kept unchanged", `"set": "a", "prune": true`, resources(queue("kept")))
	left, err := w.client.ListResources(w.ctx, &pb.ListResourcesRequest{Kind: "queue"})
	if got := fmt.Sprint(wire.MapSlice(left.GetResources(), (*pb.Resource).GetName)); got != "[adopted by-hand kept recreated shared sibling]" {
		t.Errorf("queues = %s, %v", got, err)
	}
}

func TestResources_LaterApplyCancelsDeferredPrune(t *testing.T) {
	t.Parallel()
	queue := func(name string) string { return `{"name": "` + name + `", "queue": {}}` }
	for name, tc := range map[string]struct{ set, declares, want string }{
		"unrelated set":         {"b", queue("new"), "Queue/dropped deleted"},
		"adds a queue":          {"a/sub", queue("new"), ""},
		"restores the manifest": {"a", queue("dropped"), ""},
	} {
		t.Run(name, func(t *testing.T) {
			w := newResourceFixture(t)
			w.mustApply(`"set": "a"`, resources(queue("kept"), queue("dropped")))
			deferred, err := w.apply(`"set": "a", "prune": true, "deferPrune": true`, resources(queue("kept")))
			if err != nil || len(deferred.GetResults()) != 1 {
				t.Fatalf("deferring the prune: %v, %v", deferred, err)
			}
			w.mustApply(`"set": "`+tc.set+`"`, resources(tc.declares))
			before, prune := w.state(), `"set": "a", "prune": true, "force": true, "keep": ["Queue/kept"], "pruneToken": "`+deferred.GetPruneToken()+`"`
			if tc.want != "" {
				w.expectApply(tc.want, prune)
			} else if _, err := w.apply(prune); !errcode.HasReason(err, apikind.ReasonSetReapplied) || w.state() != before {
				t.Errorf("error = %v, want SetReapplied and no change", err)
			}
		})
	}
}

func TestResources_PruneSparesWhatIsRunning(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	w.mustApply(`"set": "a"`, payJob, payDeploy)
	if _, err := w.config.Jobs.Run(w.ctx, "pay-job", jobcontroller.RunRequest{}); err != nil {
		t.Fatal(err)
	}
	prune := `"set": "a", "prune": true, ` + resources(`{"name": "pay-api", "service": {}}`)
	if _, err := w.apply(prune); errcode.CodeOf(err) != errcode.Invalid {
		t.Errorf("pruning a job with an unfinished run: %v, want it refused", err)
	}
	resp, err := w.apply(prune, `"force": true`)
	if results := resp.GetResults(); len(results) != 2 || len(results[0].Notes) != 1 || results[0].Notes[0].Reason != "TemplateOmitted" {
		t.Errorf("results = %v, %v; want the job pruned, and a note that the service keeps running", results, err)
	}
}

func TestResources_PruneRefusals(t *testing.T) {
	t.Parallel()
	volume := `{"container": {"image": "a", "digest": "sha256:` + strings.Repeat("a", 64) + `", "ignoredVolumes": ["/"]}, "volumes": [{"name": "v", "path": "/v"}]}`
	admin := rbac.Grant{Role: rbac.Admin}
	for name, tc := range map[string]struct {
		created, declared string
		grant             rbac.Grant
		want              errcode.Code
	}{
		"service's volume":  {`"deploys": [{"service": "db", "template": ` + volume + `}]`, payQueue, admin, errcode.Invalid},
		"job's volume":      {`"jobs": [{"job": "db", "spec": {"template": ` + volume + `}}]`, payQueue, admin, errcode.Invalid},
		"secret":            {paySecret, payQueue, admin, errcode.Invalid},
		"no manifests":      {resources(viewerUser), "", admin, errcode.Invalid},
		"queue's tasks":     {resources(mailQueue), payQueue, admin, errcode.Conflict},
		"another's service": {`"deploys": [{"service": "classified", "template": {"command": ["app"]}}]`, payQueue, payDeployer, errcode.Forbidden},
		"another's job":     {strings.Replace(payJob, "pay-job", "classified", 1), payQueue, payDeployer, errcode.Forbidden},
		"another's secret":  {strings.Replace(paySecret, "pay-key", "classified", 1), payQueue, payDeployer, errcode.Forbidden},
		"user":              {resources(strings.Replace(viewerUser, "vic", "classified", 1)), payQueue, rbac.Grant{Role: rbac.Operator}, errcode.Forbidden},
		"static service":    {resources(`{"name": "pay-ext", "service": {"endpoints": [{"address": "a.example:1"}]}}`), payQueue, payDeployer, errcode.Forbidden},
	} {
		t.Run(name, func(t *testing.T) {
			w := newResourceFixture(t)
			w.mustApply(`"set": "a"`, tc.created)
			_, _ = w.config.Queues.Publish(w.ctx, taskqueue.Ref{Name: "mail"}, taskqueue.Batch{Payloads: []json.RawMessage{[]byte("1")}})
			before, prune := w.state(), `"set": "a", "prune": true, `+resources(tc.declared)
			if tc.want == errcode.Forbidden { // the rest is applied, or anyone could block a set by adding to it
				got := w.as(tc.grant).mustApply(prune, `"force": true`)
				if !strings.Contains(got, "kept") || strings.Contains(got, "classified") || strings.Contains(got, "delet") {
					t.Errorf("results = %s, want an object kept, without its name", got)
				}
			} else if _, err := w.as(tc.grant).apply(prune); errcode.CodeOf(err) != tc.want || w.state() != before {
				t.Errorf("error = %v, want %s and no change", err, tc.want)
			}
			if got := w.mustApply(prune, `"force": true`); !strings.Contains(got, " delet") {
				t.Errorf("forced by an administrator: %s", got)
			}
		})
	}
}

func TestResources_ReaderCannotTakeASecretOutOfItsSet(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	w.mustApply(`"set": "a"`, paySecret)
	before := w.state()
	if w.as(rbac.Grant{Role: rbac.Viewer}, searchDeployer).mustApply(`"set": "b", "keptSecrets": ["pay-key"]`); w.state() != before {
		t.Error("the store changed")
	}
}

func TestResources_RolesOfEveryKind(t *testing.T) {
	t.Parallel()
	type roles struct {
		read, write rbac.Role
		scoped      bool
	}
	ofService, ofCluster, ofAdmin := roles{rbac.Viewer, rbac.Deployer, true}, roles{rbac.Viewer, rbac.Admin, false}, roles{rbac.Admin, rbac.Admin, false}
	kinds := map[string]roles{
		"Queue": ofService, "Service": ofService, "Export": ofService, "HTTPRoute": ofService, "GRPCRoute": ofService,
		"Source": ofCluster, "IdentityBinding": ofCluster, "Sink": ofCluster, "RegionSignal": ofCluster, "DrillSchedule": ofCluster, "DefaultAccess": ofCluster,
		"DefaultRuntime": ofCluster, "BackupSchedule": ofCluster,
		"User": ofAdmin, "OIDCProvider": ofAdmin, "OIDCGroup": ofAdmin, "AlertReceiver": ofAdmin,
	}
	w := newResourceFixture(t)
	for i, role := range rbac.Roles() {
		for _, scope := range [][]string{nil, {"default"}, {"other"}} {
			grant := rbac.Grant{Role: role, Services: scope}
			if grant.Validate() != nil {
				continue
			}
			client := w.as(grant).client
			for _, k := range apikind.All() {
				want, found := kinds[k.GetName()]
				if !found {
					t.Fatalf("add %s to the table", k.GetName())
				}
				expect := func(call string, lowest rbac.Role, named bool, err error) {
					allowed := i >= slices.Index(rbac.Roles(), lowest) && (scope == nil || want.scoped && (!named || scope[0] == "default"))
					allowed = allowed || lowest == rbac.Viewer && k.GetName() == "DefaultRuntime"
					if errcode.HasReason(errcode.FromConnect(err), errcode.ReasonPermissionDenied) == allowed {
						t.Errorf("%s: %s %s: %v, want allowed = %t", grant, call, k, err, allowed)
					}
				}
				_, err := client.GetResource(w.ctx, &pb.GetResourceRequest{Kind: k.GetName(), Name: "default"})
				expect("get", want.read, true, err)
				_, err = client.ListResources(w.ctx, &pb.ListResourcesRequest{Kind: k.GetName()})
				expect("list", want.read, false, err)
				stream, err := client.WatchResources(w.ctx, &pb.WatchResourcesRequest{Kind: k.GetName()})
				if err == nil {
					stream.Receive()
					err = stream.Err()
					stream.Close()
				}
				expect("watch", want.read, false, err)
				_, err = client.ApplyResources(w.ctx, &pb.ApplyResourcesRequest{Resources: []*pb.Resource{apikind.New("default", k.NewSpec())}, DryRun: true})
				expect("apply", want.write, true, err)
				_, err = client.DeleteResource(w.ctx, &pb.DeleteResourceRequest{Kind: k.GetName(), Name: "default", DryRun: true})
				expect("delete", want.write, true, err)
			}
		}
	}
}

func TestResources_OneAuditRecordForEachChange(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	for _, step := range []struct {
		fields []string
		want   []string // action, service, object, result, committed
	}{
		{[]string{paySecret, payDeploy, payJob, resources(mailQueue, payHealth, viewerUser, reportMode)}, []string{
			"ApplyResources  default-access ok true", "ApplyResources  user/vic ok true", "ApplyResources mail queue/mail ok true",
			"ApplyResources pay-api service/pay-api ok true", "Deploy pay-api  ok true", "DeployJob pay-job  ok true", "SetSecret pay-key  ok true",
		}},
		{[]string{paySecret, resources(mailQueue, payQueue, viewerUser)}, []string{"ApplyResources pay-q queue/pay-q ok true"}},
		{[]string{resources(mailQueue)}, []string{"ApplyResources   ok false"}},
		{[]string{resources(viewerUser, `{"name": "web", "service": {"health": {"ramp": 1}}}`)}, []string{"ApplyResources web service/web invalid false"}},
		{[]string{`"prune": true`, paySecret, resources(payHealth, payQueue)}, []string{
			"DeleteJob pay-job  ok true", "DeleteResource  user/vic ok true", "DeleteResource mail queue/mail ok true",
		}},
	} {
		_, _ = w.apply(append(step.fields, `"set": "a"`)...)
		var got []string
		for _, r := range w.takeAudit() {
			got = append(got, fmt.Sprint(r.Action, " ", r.Service, " ", r.Object, " ", r.Result, " ", r.Committed))
			if r.Actor != "operator/ann" || r.Service != "" && strings.Contains(string(r.Request), `"vic"`) {
				t.Errorf("the record of %q by %s shows another item: %s", r.Service, r.Actor, r.Request)
			}
		}
		if slices.Sort(got); !slices.Equal(got, step.want) {
			t.Errorf("%s:\n got %q\nwant %q", step.fields, got, step.want)
		}
	}
}

func TestResources_CredentialsStayHidden(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	var seen []any
	for _, step := range []struct {
		password string
		want     pb.ResourceResult_Action
	}{
		{"hunter2", pb.ResourceResult_ACTION_CREATED},
		{apikind.Hidden, pb.ResourceResult_ACTION_UNCHANGED},
		{"hunter2", pb.ResourceResult_ACTION_UNCHANGED},
		{"hunter3", pb.ResourceResult_ACTION_UPDATED},
	} {
		resp, err := w.apply(paySecret, resources(receiver(step.password)))
		if err != nil || resp.Results[1].Action != step.want {
			t.Errorf("password %s: %v, %v; want %s", step.password, resp, err, step.want)
		}
		seen = append(seen, resp)
	}
	_, err := w.apply(paySecret, resources(strings.Replace(receiver(apikind.Hidden), ":1", ":2", 1)))
	if !errcode.HasReason(errcode.FromConnect(err), resource.ReasonCredentialMissing) {
		t.Errorf("sending the stored password to another URL: %v, want it refused", err)
	}
	_, rejected := w.apply(paySecret, resources(strings.Replace(receiver("hunter4"), "http:", "ftp:", 1)))
	list, err := w.client.ListResources(w.ctx, &pb.ListResourcesRequest{Kind: "receiver"})
	if err != nil || list.Resources[0].GetAlertReceiver().GetAlertmanager().GetPassword() != apikind.Hidden || rejected == nil {
		t.Errorf("receivers = %v, %v; invalid receiver: %v", list, err, rejected)
	}
	if all := fmt.Sprint(seen, list, rejected, w.dumpStore()); strings.Contains(all, "hunter") || strings.Contains(all, "aHVudGVy") {
		t.Errorf("a credential is in a response or in the store:\n%s", all)
	}
	stored, _, _, _ := records.Get(w.ctx, w.st, alerting.KindReceiver, "am")
	if spec, err := stored.Open(w.config.Keyring, "am"); spec.GetAlertmanager().GetPassword() != "hunter3" {
		t.Errorf("the stored receiver is %v, %v", spec, err)
	}
}

func TestResources_ReadsOnTheLeaderDoNotReachTheStore(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	w.mustApply(payDeploy, resources(payHealth, payQueue, viewerUser, podsBinding, receiver("a")))
	for _, k := range apikind.All() {
		if w.api.Kinds.Kind(k) == nil {
			continue
		}
		client := w.client
		if k.GetScoped() { // this caller also needs the owners
			client = w.as(payDeployer, searchDeployer).client
		}
		w.reads.take()
		list, err := client.ListResources(w.ctx, &pb.ListResourcesRequest{Kind: k.GetName()})
		for _, r := range list.GetResources() {
			if err == nil {
				_, err = client.GetResource(w.ctx, &pb.GetResourceRequest{Kind: k.GetName(), Name: r.Name})
			}
		}
		if got := w.reads.take(); len(got) > 0 || err != nil {
			t.Errorf("%s: read %q from the store; error %v", k, got, err)
		}
	}
}

func TestResources_PrivateRevisionStaysPrivateUntilItIsReplaced(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	w.mustApply(payDeploy, resources(`{"name": "pay-api", "service": {"policy": {"allowedCallers": ["service/web"]}}}`), `"merge": true`)
	w.put(service.KindRevision.Name, "pay-api-00001", service.Revision{Name: "pay-api-00001", Service: "pay-api", Number: 1, Digest: "older"})
	w.put(service.KindCatalog.Name, "pay-api", service.Catalog{Service: "pay-api", Latest: "pay-api-00001"})
	open, before := resources(`{"name": "pay-api", "service": {}}`)+`, "merge": true, "openedServices": ["pay-api"]`, w.state()
	if _, err := w.apply(open); !errcode.HasReason(err, "ReleasePending") || w.state() != before {
		t.Errorf("error = %v, want ReleasePending and no change", err)
	}
	w.expectApply("Service/pay-api updated", open, `"force": true`)
}
