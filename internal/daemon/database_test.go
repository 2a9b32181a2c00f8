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

	"github.com/fairlead-platform/fairlead/internal/cli"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/store/postgres/postgrestest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/resolver"
)

func exec(t *testing.T, url, sql string) {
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

func TestAStoreThatCannotBeUsedIsToldWithWhatToDoAndWithoutItsPassword(t *testing.T) {
	t.Parallel()
	server := postgrestest.Start(t)
	const secret = "swordfish"
	here := func(user, database string) string {
		return "postgres://" + user + ":" + secret + "@/" + database + "?host=" + server.Dir + "&port=5432&sslmode=disable"
	}
	exec(t, server.URL, `CREATE DATABASE newer`)
	exec(t, server.URL, `CREATE DATABASE latin ENCODING 'LATIN1' TEMPLATE template0`)
	exec(t, server.URL, `CREATE ROLE reader LOGIN`)
	data := folder(t)
	first := run(t, controlOn(options.ControlPlane{Store: here("postgres", "newer")}), data)
	first.waitFor("control is up")
	if err := first.stop(); err != nil {
		t.Fatal(err)
	}
	exec(t, here("postgres", "newer"), `UPDATE fairlead.head SET schema_version = schema_version + 1`)
	for name, c := range map[string]struct {
		url  string
		code int
		says string
	}{
		"another kind":     {"mysql://root:" + secret + "@h/db", cli.ExitInvalid, "postgres://USER@HOST"},
		"no URL":           {"root:" + secret + "@h", cli.ExitInvalid, "postgres://USER@HOST"},
		"a bad escape":     {"postgres://u:" + secret + "%zz@h/db", cli.ExitInvalid, "percent-encode"},
		"a hash":           {"postgres://u:" + secret + "#1@h/db", cli.ExitInvalid, "%23"},
		"a bad port":       {"postgres://u:" + secret + "@h:99999/db", cli.ExitInvalid, "postgres://USER@HOST"},
		"a bad setting":    {"postgres://u:" + secret + "@h/db?sslmode=perhaps", cli.ExitInvalid, "postgres://USER@HOST"},
		"nobody there":     {"postgres://u:" + secret + "@" + porttest.Refusing(t).Address() + "/db", cli.ExitUnreachable, "start the server"},
		"no such host":     {"postgres://u:" + secret + "@nowhere.invalid/db", cli.ExitUnreachable, "start the server"},
		"no such user":     {here("nobody", "postgres"), cli.ExitInvalid, "pg_hba.conf"},
		"no such database": {here("postgres", "absent"), cli.ExitInvalid, "create it"},
		"no right":         {here("reader", "postgres"), cli.ExitInvalid, "may create a schema"},
		"another encoding": {here("postgres", "latin"), cli.ExitInvalid, "UTF8"},
		"a newer schema":   {here("postgres", "newer"), cli.ExitInvalid, "newer Fairlead"},
	} {
		t.Run(name, func(t *testing.T) {
			data := folder(t)
			for _, role := range []string{"control", "up"} {
				args := []string{role, "--store", c.url, "--log-level", "debug", "--api", anyPort, "--ops", anyPort}
				if role == "up" {
					args = append(args, "--gateway", anyPort, "--host-listen", anyPort)
				}
				code, out, errs := fairlead(t, data, args...)
				if code != c.code || !strings.Contains(errs, c.says) {
					t.Errorf("%s: exit %d, expected %d and %q:\n%s", role, code, c.code, c.says, errs)
				}
				if strings.Contains(out+errs, secret) {
					t.Errorf("%s: the password is told:\n%s%s", role, out, errs)
				}
			}
			if _, err := os.Stat(filepath.Join(data, dirCA)); !errors.Is(err, os.ErrNotExist) {
				t.Errorf("an authority was made: %v", err)
			}
		})
	}
}

func TestOneOfTwoControlsLeadsAndTheOtherAsksItWhatOnlyItKnows(t *testing.T) {
	t.Parallel()
	server := postgrestest.Start(t)
	plane := options.ControlPlane{Store: server.URL, CADir: folder(t), Bucket: folder(t)}
	dataA, dataB := folder(t), folder(t)
	a := run(t, controlOn(plane), dataA)
	atA := a.waitFor(controlLine)
	a.waitFor("store postgres: survives a crash and power loss")
	b := run(t, controlOn(plane), dataB)
	atB := b.waitFor(controlLine)
	b.waitFor("this control stands by: \\S+ leads, at " + atA[1])
	if code, body := get(t, "http://"+atB[2]+"/readyz"); code != 200 {
		t.Errorf("the standby's readyz answers %d: %s", code, body)
	}

	for data, words := range map[string][]string{
		dataA: {"leads        yes", "store        postgres", "guarantee    survives a crash and power loss"},
		dataB: {"leads        no", "store        postgres", "guarantee    survives a crash and power loss", "this control stands by"},
	} {
		saysAll(t, mustRun(t, data, "cluster", "info"), words...)
	}

	// By the standby a token is made, and a host joins, and finds the leader.
	controls := []string{atB[1], atA[1]}
	hostData := folder(t)
	run(t, hostOf(options.Join{Name: "h-1", Control: controls, Token: token(t, dataB, "host")}), hostData).waitFor("host is up: h-1")
	gw := run(t, gatewayOf(options.Join{Name: "gw-1", Control: controls, Token: token(t, dataB, "gateway")}), hostData)
	public := gw.waitFor(`requests http://([0-9.:]+)/`)[1]
	for _, data := range []string{dataA, dataB} {
		says(t, data, " yes ", "hosts")
		says(t, data, " yes ", "gateways")
		if code, out, errs := fairlead(t, data, "--api", map[string]string{dataA: atA[1], dataB: atB[1]}[data], "hosts"); code != 0 || !strings.Contains(out, " yes ") {
			t.Errorf("by TLS: exit %d\n%s%s", code, out, errs)
		}
	}
	// A deploy by the standby is the leader's work, and is told by the standby.
	code, out, errs := fairlead(t, dataB, "deploy", "hello", "--", "python3", "-m", "http.server", "$(PORT)")
	if code != 0 || !strings.Contains(out, "finalize") || !strings.Contains(out, "curl -H 'Host: hello.localhost' http://127.0.0.1:") {
		t.Fatalf("exit %d\n%s%s", code, out, errs)
	}
	code, out, errs = fairlead(t, dataB, "status", "hello")
	if code != 0 || !strings.Contains(out, "live") || strings.Contains(out, "behind") {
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
	says(t, dataB, "GET / ", "logs", "hello")

	// The leader ends, and hands the lead over at once. Until then the standby
	// says that it does not know.
	if err := a.stop(); err != nil {
		t.Error(err)
	}
	if code, out, errs = fairlead(t, dataB, "status", "hello"); code != 0 && !strings.Contains(errs, "known to the leader only") || code == 0 && !strings.Contains(out, "hello") {
		t.Errorf("exit %d: it should not tell what it does not know\n%s%s", code, out, errs)
	}
	if code, out, errs = fairlead(t, dataB, "rollout", "history", "hello"); code != 0 {
		t.Errorf("exit %d: what the store knows needs no leader\n%s%s", code, out, errs)
	}
	b.waitFor(`msg="became leader" .*reason=LeaseReleased`)
	b.waitFor("this replica is now the leader")
	says(t, dataB, " yes ", "hosts")
	says(t, dataB, " yes ", "gateways")
	says(t, dataB, "live", "status", "hello")
	if code, out, errs = fairlead(t, dataB, "delete", "hello"); code != 0 {
		t.Errorf("exit %d\n%s%s", code, out, errs)
	}
}

func TestControlsOfOneStoreHaveOneAuthority(t *testing.T) {
	t.Parallel()
	server := postgrestest.Start(t)
	dataA, dataB := folder(t), folder(t)
	a := run(t, controlOn(options.ControlPlane{Store: server.URL}), dataA)
	a.waitFor("this replica is now the leader")

	err := run(t, controlOn(options.ControlPlane{Store: server.URL}), dataB).end()
	mustSay(t, err, filepath.Join(dataB, dirCA), "holds no authority")
	if !errors.Is(err, errcode.Invalid) || !strings.Contains(errcode.HintOf(err), "copy the authority folder") {
		t.Errorf("%s, %q", errcode.CodeOf(err), errcode.HintOf(err))
	}
	if _, err := os.Stat(filepath.Join(dataB, dirCA)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("an authority was made: %v", err)
	}

	other := folder(t)
	alone := run(t, controlAt(anyPort), other) // makes one of its own
	alone.waitFor("control is up")
	if err := alone.stop(); err != nil {
		t.Fatal(err)
	}
	mustSay(t, run(t, controlOn(options.ControlPlane{Store: server.URL}), other).end(), "holds another authority")

	// As the operator copies it.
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
	b := run(t, controlOn(options.ControlPlane{Store: server.URL}), dataB)
	b.waitFor("stands by")
	if err := errors.Join(b.stop(), a.stop()); err != nil {
		t.Fatal(err)
	}
	// It is lost for good, and somebody says so.
	run(t, controlOn(options.ControlPlane{Store: server.URL, ReplaceCA: true}), other).waitFor("this replica is now the leader")
	mustSay(t, run(t, controlOn(options.ControlPlane{Store: server.URL}), dataA).end(), "holds another authority")
}

func TestUpOnADatabaseIsAloneThere(t *testing.T) {
	t.Parallel()
	server := postgrestest.Start(t)
	onIt := func(o *options.Up) { o.Store = server.URL }
	data := folder(t)
	first := run(t, up(onIt), data)
	first.waitFor(upLine)
	first.waitFor("store postgres: ")
	authority := filepath.Join(data, dirCA)
	err := run(t, up(func(o *options.Up) { onIt(o); o.CADir = authority }), folder(t)).end()
	mustSay(t, err, "another replica is already the leader", "at 127.0.0.1:")
	if !errors.Is(err, errcode.Conflict) {
		t.Errorf("its code is %s", errcode.CodeOf(err))
	}
	if err := first.stop(); err != nil {
		t.Error(err)
	}
	run(t, up(onIt), data).waitFor(upLine)
}

func TestReadyzOfControlSaysThatNobodyLeadsWhileTheDatabaseIsAway(t *testing.T) {
	t.Parallel()
	server := postgrestest.Start(t)
	plane := options.ControlPlane{Store: server.URL, CADir: folder(t), Bucket: folder(t)}
	a := run(t, controlOn(plane), folder(t))
	opsA := a.waitFor(controlLine)[2]
	dataB := folder(t)
	b := run(t, controlOn(plane), dataB)
	opsB := b.waitFor(controlLine)[2]
	ready(t, opsA, 200)
	ready(t, opsB, 200)
	if err := server.Stop(); err != nil {
		t.Fatal(err)
	}
	a.waitFor("this replica is no longer the leader")
	saysAll(t, ready(t, opsA, 503), "control: not ready: this control does not lead")
	saysAll(t, ready(t, opsB, 503), "has not renewed its lease for")
	if code, _, errs := fairlead(t, dataB, "status", "hello"); code != cli.ExitFailed || !strings.Contains(errs, "known to the leader only") {
		t.Errorf("exit %d: %s", code, errs)
	}
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	ready(t, opsA, 200)
	ready(t, opsB, 200)
}

// TestARevocationAtOneOfTwoControlsIsInForceAtBothAndOutlivesItsLeader: the two
// share a PostgreSQL, and the one that stands by is asked.
func TestARevocationAtOneOfTwoControlsIsInForceAtBothAndOutlivesItsLeader(t *testing.T) {
	t.Parallel()
	server := postgrestest.Start(t)
	plane := options.ControlPlane{Store: server.URL, CADir: folder(t), Bucket: folder(t)}
	dataA, dataB := folder(t), folder(t)
	a := run(t, controlOn(plane), dataA)
	atA := a.waitFor(controlLine)[1]
	atB := run(t, controlOn(plane), dataB).waitFor(controlLine)[1]
	stolen, other := callerAt(t, dataA, "stolen"), callerAt(t, dataB, "other")
	ctx, cancel := context.WithTimeout(t.Context(), 90*time.Second)
	defer cancel()
	r, err := resolver.Open(ctx, resolver.Config{StateDir: t.TempDir(), Services: []string{"pay"}, Servers: []string{atA, atB}, IdentityDir: stolen, InitialFetchTimeout: -1})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if err := pollUntil(ctx, func() bool { return r.Status().Connected }); err != nil {
		t.Fatal("it never subscribed at the leader")
	}

	if code, out, errs := fairlead(t, dataB, "identity", "revoke", "stolen"); code != 0 {
		t.Fatalf("asked of the standby: exit %d: %s%s", code, out, errs)
	}
	if err := pollUntil(ctx, func() bool { return !r.Status().Connected }); err != nil {
		t.Error("its stream at the leader goes on")
	}
	for _, at := range []string{atB, atA} {
		refuses(t, ctx, at, stolen)
		if code, _, errs := fairlead(t, t.TempDir(), "--api", at, "identity", "renew", stolen); code == 0 || !strings.Contains(errs, "refused") {
			t.Errorf("its renewal at %s: exit %d: %s", at, code, errs)
		}
	}
	if code, _, errs := fairlead(t, dataA, "identity", "caller", "stolen", "--out", filepath.Join(t.TempDir(), "x"), "--reissue"); code == 0 || !strings.Contains(errs, "was revoked") {
		t.Errorf("given anew by the other control: exit %d: %s", code, errs)
	}
	if err := subscribeOnce(ctx, atA, other); err != nil {
		t.Errorf("another caller is refused: %v", err)
	}

	stopped(t, a)
	if err := pollUntil(ctx, func() bool { return subscribeOnce(ctx, atB, other) == nil }); err != nil {
		t.Error("the other control never serves another caller")
	}
	refuses(t, ctx, atB, stolen)
	anew := run(t, controlOn(plane), dataA).waitFor(controlLine)[1]
	refuses(t, ctx, anew, stolen)
}
