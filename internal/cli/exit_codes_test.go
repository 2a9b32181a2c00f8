package cli

import (
	"cmp"
	"context"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"connectrpc.com/connect"
	"github.com/alecthomas/kong"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/shiftback"
)

// Exit code 0 means that what was asked for is true now, unless the command had --no-wait. Every command is in one of the
// tables of this file.

// delayedChanges take effect some time after they are stored. Each row runs its setup, and then asks for a change that never
// takes effect. The service web has two revisions, and the job report exists.
var delayedChanges = []struct{ command, args, setup string }{
	{command: "deploy", args: "web --env A=b"},
	{command: "scale", args: "web 3"},
	{command: "restart", args: "web"},
	{command: "rollback", args: "web"},
	{command: "traffic", args: "web web-00001=100"},
	{command: "promote", args: "web", setup: "server canary web"},
	{command: "retry", args: "web", setup: "deploy web --env A=b --no-wait; server crash web"},
	{command: "abort", args: "web", setup: "server set-step web ready"},
	{command: "rollout pause", args: "web", setup: "server set-step web ready"},
	{command: "rollout resume", args: "web", setup: "rollout pause web --no-wait"},
	{command: "apply", args: "-f $DIR/api.yaml"},
	{command: "apply", args: "-f $DIR/sink.yaml"},
	{command: "apply", args: "-f $DIR/empty.yaml --set s --prune --yes", setup: "apply -f $DIR/api.yaml --set s --no-wait"},
	{command: "set", args: "sink/stuck service=web haproxy.address=http://127.0.0.1:1 haproxy.backend=web"},
	{command: "delete", args: "web"},
	{command: "delete", args: "sink/stuck", setup: "apply -f $DIR/sink.yaml --no-wait"},
	{command: "job run", args: "report"},
	{command: "job deploy", args: "report --run"},
	{command: "job deploy", args: "shop-migrate --app shop --run-on-deploy -- true"},
	{command: "job cancel", args: "report", setup: "job run report --no-wait"},
	{command: "cluster hosts drain", args: "h1"},
	{command: "cluster ca rotate"},
	{command: "region failover start", args: "--zone a --reason test"},
	{command: "region failover restore", args: "--zone a"},
	{command: "region peer add", args: "eu --address 127.0.0.1:1"},
}

// immediateChanges are complete when the API answers. Each has valid arguments, and must fail if the API does not.
var immediateChanges = map[string]string{
	"secret set": "password --from-file $DIR/api.yaml", "secret set-registry": "login --server example.com --username u --password-stdin",
	"volume import": "data $DIR", "volume delete": "data", "volume restore": "data", "volume limit": "data 1Gi",
	"job suspend": "report", "job resume": "report",
	"queue publish": "mail --payload 1", "queue requeue": "mail", "queue purge": "mail --all",
	"expose": "web", "alerts test": "team", "token create": "--role host",
	"cluster backup": "$DIR/backup --passphrase-file $DIR/api.yaml", "cluster ca retire": "",
	"cluster confirm": "", "cluster hosts undrain": "h1", "cluster hosts retire": "h1", "cluster gateways retire": "g1",
	"cluster drill control-plane": "--yes", "cluster drill end": "", "cluster drill rebuild": "", "cluster audit verify": "",
	"auth add-user": "bob --role viewer", "auth token create": "bob", "auth token revoke": "bob id",
	"identity caller": "client --out $DIR/client", "identity revoke": "host/h1",
	"discovery guard accept": "web", "discovery guard decline": "web", "discovery recompute": "--yes",
	"discovery override add": "web/i1 --for 1m --reason test", "discovery override remove": "web/i1", "discovery override approve": "web/i1",
	"region failover confirm": "--zone a", "region peer token": "eu", "region peer remove": "eu",
	"region peer reconcile": "eu id --keep local --reason test", "region signal configure": "$DIR/key.pub",
}

// otherCommands store nothing through the API.
var otherCommands = map[string][]string{
	"only read": {
		"rollout status", "rollout history", "volume list", "secret list", "volume export", "job runs", "queue tasks", "get", "status", "logs", "events",
		"top", "tap",
		"explain", "alerts list", "instances", "resolve", "diff", "cluster info", "cluster doctor", "cluster drill list", "cluster audit list",
		"cluster ca status", "cluster ca bundle", "auth whoami", "auth context list", "auth token list", "identity show", "discovery history",
		"discovery flaps", "discovery test", "discovery diff", "discovery bootstrap envoy", "discovery bootstrap grpc", "discovery clients",
		"discovery routes", "discovery propagation", "region failover status", "region peer diff", "region signal show",
	},
	"write files, and return when they are written": {
		"cluster restore", "auth login", "auth logout", "auth context use", "auth context delete", "identity attest", "identity renew",
		"identity export", "region signal keygen", "region signal publish", "init", "cluster install",
	},
	"last as long as their effect": {
		"port-forward", "exec", "run", "cluster console", "discovery register", "discovery prestop",
		"up", "control", "gateway", "host", "prober", "agent", "relay",
	},
}

func TestExitCodes_EveryCommandIsListed(t *testing.T) {
	listed, delayed := map[string]bool{}, map[string]bool{}
	for _, row := range delayedChanges {
		listed[row.command], delayed[row.command] = true, true
	}
	for command := range immediateChanges {
		listed[command] = true
	}
	for _, names := range otherCommands {
		for _, command := range names {
			listed[command] = true
		}
	}
	for _, n := range kong.Must(&commands{}, kong.Name("fairlead"), durationFlags()).Model.Leaves(true) {
		command := strings.TrimPrefix(n.FullPath(), "fairlead ")
		hasNoWait := slices.ContainsFunc(n.Flags, func(f *kong.Flag) bool { return f.Name == "no-wait" })
		if !listed[command] {
			t.Errorf("%s is in no table: if it changes something, make it wait until that is true", command)
		} else if hasNoWait != delayed[command] {
			t.Errorf("%s must have --no-wait exactly if it is in delayedChanges", command)
		}
		delete(listed, command)
	}
	for command := range listed {
		t.Errorf("%s is not a command", command)
	}
}

func TestExitCodes_DelayedChangesSucceedOnlyWithNoWait(t *testing.T) {
	for _, row := range delayedChanges {
		for flag, want := range map[string]int{"--no-wait": ExitOK, "--wait=300ms": ExitFailed} {
			t.Run(row.command+" "+row.args+" "+flag, func(t *testing.T) {
				t.Parallel()
				p := newStalledServer(t)
				p.script(row.setup)
				if code, output := p.line(row.command + " " + flag + " " + row.args); code != want {
					t.Errorf("exit code %d, want %d:\n%s", code, want, output)
				}
			})
		}
	}
}

func TestExitCodes_ImmediateChangesFailWithoutAnAnswer(t *testing.T) {
	p := newStalledServer(t)
	p.script("region signal keygen $DIR/key --regions eu,us --location $DIR/signal")
	p.setHandler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusInternalServerError) }))
	for command, args := range immediateChanges {
		if code, output := p.line(command + " " + args); code == ExitOK || strings.Contains(output, "--help") {
			t.Errorf("%s: exit code %d, want a failure that is not about its usage:\n%s", command, code, output)
		}
	}
}

// stalledServer stores changes, but carries out none.
type stalledServer struct {
	*fakeServer
	t   *testing.T
	dir string
}

func newStalledServer(t *testing.T) stalledServer {
	p := stalledServer{startFakeServer(t), t, t.TempDir()}
	for name, text := range map[string]string{
		"api.yaml": "apiVersion: serving.knative.dev/v1\nkind: Service\nmetadata: {name: api}\n" +
			"spec: {template: {spec: {containers: [{command: [python3, three]}]}}}\n",
		"sink.yaml": "apiVersion: fairlead.dev/v1\nkind: Sink\nmetadata: {name: stuck}\n" +
			"spec: {service: web, haproxy: {address: 'http://127.0.0.1:1', backend: web}}\n",
		"empty.yaml": "",
	} {
		if err := os.WriteFile(filepath.Join(p.dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	p.script("server auto-deploy on; deploy web -- python3 one; deploy web -- python3 two; server auto-deploy off; job deploy report -- true")
	mux := http.NewServeMux()
	mux.Handle("/", p.handler())
	mux.Handle(fairleadv1connect.NewAdminAPIServiceHandler(stalledCluster{}))
	mux.Handle(fairleadv1connect.NewCAAPIServiceHandler(stalledCluster{}))
	mux.Handle(fairleadv1connect.NewFailoverAPIServiceHandler(stalledCluster{}))
	mux.Handle(fairleadv1connect.NewPeeringAPIServiceHandler(stalledCluster{}))
	mux.Handle(fairleadv1connect.JobAPIServiceGetRunProcedure, connect.NewUnaryHandlerSimple(fairleadv1connect.JobAPIServiceGetRunProcedure, getUnfinishedRun))
	p.setHandler(mux)
	return p
}

func (p stalledServer) line(text string) (code int, output string) {
	code, stdout, stderr := p.run(strings.Fields(strings.ReplaceAll(text, "$DIR", p.dir))...)
	return code, stdout + stderr
}

// script runs commands that are separated by semicolons, and must succeed.
func (p stalledServer) script(text string) {
	p.t.Helper()
	for step := range strings.SplitSeq(text, ";") {
		if words := strings.Fields(step); len(words) > 0 && words[0] == "server" {
			p.simulate(words[1:])
		} else if len(words) > 0 {
			if code, output := p.line(step); code != ExitOK {
				p.t.Fatalf("%s: exit code %d:\n%s", step, code, output)
			}
		}
	}
}

// simulate does what the leader would to web's rollout.
func (p stalledServer) simulate(args []string) {
	switch args[0] {
	case "canary":
		var c service.Catalog
		err := p.read(service.KindCatalog.Name, "web", &c)
		c.Rollout = service.Rollout{
			Revision: "web-00002", Baseline: "web-00001", Phase: service.PhaseProgressing, Strategy: service.Strategy{Canary: []int{10}},
		}
		if err := cmp.Or(err, p.put(service.KindCatalog.Name, "web", c)); err != nil {
			p.t.Fatal(err)
		}
	case "crash":
		failed := saga.Record{ID: "web.crashed", Kind: "deploy", Owner: "web", Generation: 3, State: saga.Failed, Code: service.FailureCrashLoop}
		if err := p.put(service.KindSaga.Name, failed.ID, failed); err != nil {
			p.t.Fatal(err)
		}
	default:
		p.mustDo(p.t, args...)
	}
}

// stuckSinks is the handler of sinks. The one named stuck never reaches its destination.
type stuckSinks struct{ inertHandler[*pb.SinkSpec] }

func (stuckSinks) ReportStatus(_ context.Context, _ *pb.SinkSpec, r *pb.Resource) error {
	if r.GetName() == "stuck" && r.GetState() != pb.Resource_STATE_DELETING {
		r.State = pb.Resource_STATE_PROGRESSING
	}
	return nil
}

func (stuckSinks) Delete(_ context.Context, c *resource.Change[*pb.SinkSpec]) error {
	c.Finalize = c.Name == "stuck"
	return nil
}

func getUnfinishedRun(context.Context, *pb.GetRunRequest) (*pb.GetRunResponse, error) {
	return &pb.GetRunResponse{Run: &pb.Run{State: pb.RunState_RUN_STATE_STOPPING}}, nil
}

// stalledCluster accepts changes to hosts, roots, evacuations and peers, and always reports them as unfinished.
type stalledCluster struct {
	fairleadv1connect.UnimplementedAdminAPIServiceHandler
	fairleadv1connect.UnimplementedCAAPIServiceHandler
	fairleadv1connect.UnimplementedFailoverAPIServiceHandler
	fairleadv1connect.UnimplementedPeeringAPIServiceHandler
}

func (stalledCluster) DrainHost(context.Context, *pb.DrainHostRequest) (*pb.DrainHostResponse, error) {
	return &pb.DrainHostResponse{Detail: &pb.Condition{Reason: "HostDraining"}}, nil
}

func (stalledCluster) ListHosts(context.Context, *pb.ListHostsRequest) (*pb.ListHostsResponse, error) {
	return &pb.ListHostsResponse{Hosts: []*pb.HostStatus{{Name: "h1", State: "draining", Detail: &pb.Condition{Reason: "HostDraining"}}}}, nil
}

func (stalledCluster) RotateCA(context.Context, *pb.RotateCARequest) (*pb.RotateCAResponse, error) {
	return &pb.RotateCAResponse{}, nil
}

func (stalledCluster) GetCAStatus(context.Context, *pb.GetCAStatusRequest) (*pb.GetCAStatusResponse, error) {
	return &pb.GetCAStatusResponse{Status: &pb.CAStatus{Roots: []*pb.CARoot{{Fingerprint: "old"}}}}, nil
}

func unacknowledged(phase shiftback.Phase) *pb.EvacuationStatus {
	return &pb.EvacuationStatus{Zone: "a", Phase: string(phase), WaitingFor: &pb.Condition{Reason: string(shiftback.WaitAcknowledgements)}}
}

func (stalledCluster) StartFailover(context.Context, *pb.StartFailoverRequest) (*pb.StartFailoverResponse, error) {
	return &pb.StartFailoverResponse{Evacuation: unacknowledged(shiftback.Evacuated)}, nil
}

func (stalledCluster) RestoreFailover(context.Context, *pb.RestoreFailoverRequest) (*pb.RestoreFailoverResponse, error) {
	return &pb.RestoreFailoverResponse{Evacuation: unacknowledged(shiftback.Paused)}, nil
}

func (stalledCluster) GetFailoverStatus(context.Context, *pb.GetFailoverStatusRequest) (*pb.GetFailoverStatusResponse, error) {
	return &pb.GetFailoverStatusResponse{Evacuations: []*pb.EvacuationStatus{unacknowledged(shiftback.Evacuated)}}, nil
}

func (stalledCluster) AddPeer(context.Context, *pb.AddPeerRequest) (*pb.AddPeerResponse, error) {
	return &pb.AddPeerResponse{}, nil
}

func (stalledCluster) ListPeers(context.Context, *pb.ListPeersRequest) (*pb.ListPeersResponse, error) {
	return &pb.ListPeersResponse{Peers: []*pb.PeerInfo{{Name: "eu", State: "connecting"}}}, nil
}
