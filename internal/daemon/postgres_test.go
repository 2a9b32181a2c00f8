//go:build integration

package daemon

import (
	"context"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/cli"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/resolver"
)

func execSQL(t *testing.T, url, sql string) {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), url)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(context.Background())
	if _, err := conn.Exec(t.Context(), sql); err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
}

func TestPostgres_ErrorsHaveHintsAndHidePassword(t *testing.T) {
	t.Parallel()
	server := postgrestest.Start(t)
	const secret = "swordfish"
	storeURL := func(user, database string) string {
		return "postgres://" + user + ":" + secret + "@/" + database + "?host=" + server.Dir + "&port=5432&sslmode=disable"
	}
	execSQL(t, server.URL, `CREATE DATABASE newer`)
	execSQL(t, server.URL, `CREATE DATABASE latin ENCODING 'LATIN1' TEMPLATE template0`)
	execSQL(t, server.URL, `CREATE ROLE reader LOGIN`)
	data := tempDataDir(t)
	first := run(t, controlRunner(options.ControlPlane{Store: storeURL("postgres", "newer")}), data)
	first.waitFor("control is up")
	if err := first.stop(); err != nil {
		t.Fatal(err)
	}
	execSQL(t, storeURL("postgres", "newer"), `UPDATE fairlead.head SET schema_version = schema_version + 1`)
	for name, c := range map[string]struct {
		url  string
		code int
		want string
	}{
		"wrong scheme":     {"mysql://root:" + secret + "@h/db", cli.ExitInvalid, "postgres://USER@HOST"},
		"not a URL":        {"root:" + secret + "@h", cli.ExitInvalid, "postgres://USER@HOST"},
		"invalid escape":   {"postgres://u:" + secret + "%zz@h/db", cli.ExitInvalid, "percent-encode"},
		"unescaped hash":   {"postgres://u:" + secret + "#1@h/db", cli.ExitInvalid, "%23"},
		"invalid port":     {"postgres://u:" + secret + "@h:99999/db", cli.ExitInvalid, "postgres://USER@HOST"},
		"invalid setting":  {"postgres://u:" + secret + "@h/db?sslmode=perhaps", cli.ExitInvalid, "postgres://USER@HOST"},
		"server down":      {"postgres://u:" + secret + "@" + porttest.Refusing(t).Address() + "/db", cli.ExitUnreachable, "start the PostgreSQL server"},
		"no such host":     {"postgres://u:" + secret + "@nowhere.invalid/db", cli.ExitUnreachable, "start the PostgreSQL server"},
		"no such user":     {storeURL("nobody", "postgres"), cli.ExitInvalid, "pg_hba.conf"},
		"no such database": {storeURL("postgres", "absent"), cli.ExitInvalid, "create the database"},
		"no privileges":    {storeURL("reader", "postgres"), cli.ExitInvalid, "can create and write to a schema"},
		"wrong encoding":   {storeURL("postgres", "latin"), cli.ExitInvalid, "UTF8"},
		"newer schema":     {storeURL("postgres", "newer"), cli.ExitInvalid, "newer Fairlead"},
	} {
		t.Run(name, func(t *testing.T) {
			data := tempDataDir(t)
			for _, role := range []string{"control", "up"} {
				args := []string{role, "--store", c.url, "--log-level", "debug", "--api", anyPort, "--ops", anyPort}
				if role == "up" {
					args = append(args, "--gateway", anyPort, "--host-listen", anyPort)
				}
				code, out, errs := fairlead(t, data, args...)
				if code != c.code || !strings.Contains(errs, c.want) {
					t.Errorf("%s: exit %d, want %d and %q:\n%s", role, code, c.code, c.want, errs)
				}
				if strings.Contains(out+errs, secret) {
					t.Errorf("%s: output contains the password:\n%s%s", role, out, errs)
				}
			}
			if _, err := os.Stat(filepath.Join(data, dirCA)); !errors.Is(err, os.ErrNotExist) {
				t.Errorf("stat CA directory = %v, want ErrNotExist", err)
			}
		})
	}
}

func TestStandby_ForwardsRequestsAndTakesOver(t *testing.T) {
	t.Parallel()
	server := postgrestest.Start(t)
	opts := options.ControlPlane{Store: server.URL, CADir: tempDataDir(t), Bucket: tempDataDir(t)}
	dataA, dataB := tempDataDir(t), tempDataDir(t)
	a := run(t, controlRunner(opts), dataA)
	addrA := a.waitFor(controlLine)
	a.waitFor("store postgres: survives a crash and power loss")
	b := run(t, controlRunner(opts), dataB)
	addrB := b.waitFor(controlLine)
	b.waitFor("this replica is a standby; the leader is \\S+ at " + addrA[1])
	if code, body := get(t, "http://"+addrB[2]+"/readyz"); code != 200 {
		t.Errorf("standby /readyz = %d, want 200: %s", code, body)
	}

	for data, want := range map[string][]string{
		dataA: {"leader       yes", "store        postgres", "durability   survives a crash and power loss"},
		dataB: {"leader       no", "store        postgres", "durability   survives a crash and power loss", "this replica is a standby"},
	} {
		wantContains(t, mustRun(t, data, "cluster", "info"), want...)
	}

	// A host and a gateway join with tokens from the standby and find the leader.
	servers := []string{addrB[1], addrA[1]}
	hostData := tempDataDir(t)
	run(t, hostRunner(options.Join{Name: "h-1", Control: servers, Token: createToken(t, dataB, "host")}), hostData).waitFor("host is up: h-1")
	gw := run(t, gatewayRunner(options.Join{Name: "gw-1", Control: servers, Token: createToken(t, dataB, "gateway")}), hostData)
	public := gw.waitFor(`requests http://([0-9.:]+)/`)[1]
	for _, data := range []string{dataA, dataB} {
		waitForOutput(t, data, " yes ", "get", "hosts")
		waitForOutput(t, data, " yes ", "get", "gateways")
		if code, out, errs := fairlead(t, data, "--api", map[string]string{dataA: addrA[1], dataB: addrB[1]}[data], "get", "hosts"); code != 0 || !strings.Contains(out, " yes ") {
			t.Errorf("hosts over TLS: exit %d\n%s%s", code, out, errs)
		}
	}
	// The leader runs a deploy submitted to the standby, which streams its progress.
	code, out, errs := fairlead(t, dataB, "deploy", "hello", "--", "python3", "-m", "http.server", "$(PORT)")
	if code != 0 || !strings.Contains(out, "finalize") || !strings.Contains(out, "curl -H 'Host: hello.localhost' http://127.0.0.1:") {
		t.Fatalf("exit %d\n%s%s", code, out, errs)
	}
	code, out, errs = fairlead(t, dataB, "status", "hello")
	if code != 0 || !strings.Contains(out, "live") || strings.Contains(out, "outdated") {
		t.Errorf("exit %d\n%s%s", code, out, errs)
	}
	if code, out, errs = fairlead(t, dataB, "get"); code != 0 || !strings.Contains(out, "ready") {
		t.Errorf("exit %d\n%s%s", code, out, errs)
	}
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+public+"/", nil)
	if err != nil {
		t.Fatal(err)
	}
	req.Host = "hello.localhost"
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	waitForOutput(t, dataB, "GET / ", "logs", "hello")

	// The leader releases its lease on shutdown. Until the standby takes over, it rejects requests that
	// need the leader.
	if err := a.stop(); err != nil {
		t.Error(err)
	}
	if code, out, errs = fairlead(t, dataB, "status", "hello"); code != 0 && !strings.Contains(errs, "requires the leader") || code == 0 && !strings.Contains(out, "hello") {
		t.Errorf("status during failover: exit %d, want the status or a no-leader error\n%s%s", code, out, errs)
	}
	if code, out, errs = fairlead(t, dataB, "rollout", "history", "hello"); code != 0 {
		t.Errorf("rollout history during failover: exit %d, want 0\n%s%s", code, out, errs)
	}
	b.waitFor(`msg="became leader" .*reason=LeaseReleased`)
	b.waitFor("this replica is now the leader")
	waitForOutput(t, dataB, " yes ", "get", "hosts")
	waitForOutput(t, dataB, " yes ", "get", "gateways")
	waitForOutput(t, dataB, "live", "status", "hello")
	if code, out, errs = fairlead(t, dataB, "delete", "hello"); code != 0 {
		t.Errorf("exit %d\n%s%s", code, out, errs)
	}
}

func TestReplicas_MustShareCA(t *testing.T) {
	t.Parallel()
	server := postgrestest.Start(t)
	dataA, dataB := tempDataDir(t), tempDataDir(t)
	a := run(t, controlRunner(options.ControlPlane{Store: server.URL}), dataA)
	a.waitFor("this replica is now the leader")
	if _, err := os.Stat(filepath.Join(dataA, fileSecretKey)); err != nil {
		t.Errorf("the secret key cannot be copied to the other replicas yet: %v", err)
	}

	err := run(t, controlRunner(options.ControlPlane{Store: server.URL}), dataB).wait()
	wantErrorContains(t, err, filepath.Join(dataB, dirCA), "contains no CA")
	if !errors.Is(err, errcode.Invalid) || !strings.Contains(errcode.HintOf(err), "copy the CA directory") {
		t.Errorf("%s, %q", errcode.CodeOf(err), errcode.HintOf(err))
	}
	if _, err := os.Stat(filepath.Join(dataB, dirCA)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("stat CA directory = %v, want ErrNotExist", err)
	}

	other := tempDataDir(t)
	standalone := run(t, controlRunnerAt(anyPort), other) // creates its own CA
	standalone.waitFor("control is up")
	if err := standalone.stop(); err != nil {
		t.Fatal(err)
	}
	wantErrorContains(t, run(t, controlRunner(options.ControlPlane{Store: server.URL}), other).wait(), "contains a different CA")

	// A copy of the CA directory is accepted.
	if err := os.CopyFS(filepath.Join(dataB, dirCA), os.DirFS(filepath.Join(dataA, dirCA))); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(filepath.Join(dataB, dirCA), 0o700); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"ca.key", "ca.crt"} {
		if err := os.Chmod(filepath.Join(dataB, dirCA, name), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	b := run(t, controlRunner(options.ControlPlane{Store: server.URL}), dataB)
	b.waitFor("is a standby")
	if err := errors.Join(b.stop(), a.stop()); err != nil {
		t.Fatal(err)
	}
	// After --new-ca, the old CA is rejected.
	run(t, controlRunner(options.ControlPlane{Store: server.URL, ReplaceCA: true}), other).waitFor("this replica is now the leader")
	wantErrorContains(t, run(t, controlRunner(options.ControlPlane{Store: server.URL}), dataA).wait(), "contains a different CA")
}

func TestUp_RejectsStoreWithAnotherLeader(t *testing.T) {
	t.Parallel()
	server := postgrestest.Start(t)
	withStore := func(o *options.Up) { o.Store = server.URL }
	data := tempDataDir(t)
	first := run(t, upRunner(withStore), data)
	first.waitFor(upLine)
	first.waitFor("store postgres: ")
	caDir := filepath.Join(data, dirCA)
	err := run(t, upRunner(func(o *options.Up) { withStore(o); o.CADir = caDir }), tempDataDir(t)).wait()
	wantErrorContains(t, err, "another replica is already the leader", "at 127.0.0.1:")
	if !errors.Is(err, errcode.Conflict) {
		t.Errorf("code = %s, want Conflict", errcode.CodeOf(err))
	}
	if err := first.stop(); err != nil {
		t.Error(err)
	}
	run(t, upRunner(withStore), data).waitFor(upLine)
}

func TestReadyz_FailsWithoutDatabaseOnceThereIsNoLeader(t *testing.T) {
	t.Parallel()
	server := postgrestest.Start(t)
	opts := options.ControlPlane{Store: server.URL, CADir: tempDataDir(t), Bucket: tempDataDir(t)}
	dataA, dataB := tempDataDir(t), tempDataDir(t)
	a := run(t, controlRunner(opts), dataA)
	opsA := a.waitFor(controlLine)[2]
	b := run(t, controlRunner(opts), dataB)
	opsB := b.waitFor(controlLine)[2]
	waitForReadyz(t, opsA, 200)
	waitForReadyz(t, opsB, 200)
	if err := server.Stop(); err != nil {
		t.Fatal(err)
	}
	waitForOutput(t, dataA, "unable to write to the store", "cluster", "info")
	waitForReadyz(t, opsA, 200)
	wantFindings(t, dataA, nil, cli.ExitFailed, "api ok Connected", "store failed StoreUnreachable", "leader ok Connected")
	a.stop()
	wantContains(t, waitForReadyz(t, opsB, 503), "has not renewed its lease for", "store: not ready")
	if code, _, errs := fairlead(t, dataB, "status", "hello"); code != cli.ExitFailed || !strings.Contains(errs, "requires the leader") {
		t.Errorf("exit %d: %s", code, errs)
	}
	wantFindings(t, dataB, nil, cli.ExitFailed, "api ok Connected", "store failed StoreUnreachable", "leader failed NoLeader")
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	waitForReadyz(t, opsB, 200)
}

func TestPostgres_FollowsItsNameToTheNewPrimary(t *testing.T) {
	t.Parallel()
	old := postgrestest.Start(t)
	name, data := old.Proxy(t), tempDataDir(t)
	ops := run(t, controlRunner(options.ControlPlane{Store: name.URL}), data).waitFor(controlLine)[2]
	mustRun(t, data, "set", "before", "endpoints="+porttest.Free(t))
	promoted := old.Standby(t)

	noError(t, errors.Join(old.Crash(), promoted.Promote(), old.Follow(promoted)))
	waitForOutput(t, data, "unable to write to the store", "cluster", "info")
	wantContains(t, waitForReadyz(t, ops, 200), "no write has succeeded")

	name.Redirect(promoted)
	waitForOutput(t, data, "after", "set", "after", "endpoints="+porttest.Free(t))
	for _, service := range []string{"before", "after"} { // the standby may have lacked a renewal of the lease, which causes an election
		waitForOutput(t, data, service, "get", "services")
	}
}

func TestRevoke_AppliesToAllReplicas(t *testing.T) {
	t.Parallel()
	server := postgrestest.Start(t)
	opts := options.ControlPlane{Store: server.URL, CADir: tempDataDir(t), Bucket: tempDataDir(t)}
	dataA, dataB := tempDataDir(t), tempDataDir(t)
	a := run(t, controlRunner(opts), dataA)
	addrA := a.waitFor(controlLine)[1]
	addrB := run(t, controlRunner(opts), dataB).waitFor(controlLine)[1]
	stolen, other := issueCaller(t, dataA, "stolen"), issueCaller(t, dataB, "other")
	ctx, cancel := context.WithTimeout(t.Context(), 90*time.Second)
	defer cancel()
	r, err := resolver.Open(ctx, resolver.Config{StateDir: t.TempDir(), Services: []string{"pay"}, Servers: []string{addrA, addrB}, IdentityDir: stolen, InitialFetchTimeout: -1})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if err := pollUntil(ctx, func() bool { return r.Status().Connected }); err != nil {
		t.Fatal("the resolver did not connect to the leader")
	}

	if code, out, errs := fairlead(t, dataB, "identity", "revoke", "stolen"); code != 0 {
		t.Fatalf("revoke on the standby: exit %d: %s%s", code, out, errs)
	}
	if err := pollUntil(ctx, func() bool { return !r.Status().Connected }); err != nil {
		t.Error("the revoked caller is still connected to the leader")
	}
	for _, at := range []string{addrB, addrA} {
		waitForRevoked(t, ctx, at, stolen)
		if code, _, errs := fairlead(t, t.TempDir(), "--api", at, "identity", "renew", stolen); code == 0 || !strings.Contains(errs, "is revoked") {
			t.Errorf("renew at %s: exit %d, want a revocation error: %s", at, code, errs)
		}
	}
	if code, _, errs := fairlead(t, dataA, "identity", "caller", "stolen", "--out", filepath.Join(t.TempDir(), "x"), "--reissue"); code == 0 || !strings.Contains(errs, "was revoked") {
		t.Errorf("reissue on the leader: exit %d, want a revocation error: %s", code, errs)
	}
	if err := subscribeOnce(ctx, addrA, other); err != nil {
		t.Errorf("an unrevoked caller cannot subscribe: %v", err)
	}

	stopRoles(t, a)
	if err := pollUntil(ctx, func() bool { return subscribeOnce(ctx, addrB, other) == nil }); err != nil {
		t.Error("an unrevoked caller cannot subscribe after failover")
	}
	waitForRevoked(t, ctx, addrB, stolen)
	restarted := run(t, controlRunner(opts), dataA).waitFor(controlLine)[1]
	waitForRevoked(t, ctx, restarted, stolen)
}
