package doctor

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

// wantProblems compares the findings that are not OK with a list of "STATUS REASON".
func wantProblems(t *testing.T, r report, want string) {
	t.Helper()
	var got []string
	for _, f := range r {
		if f.Status != OK {
			got = append(got, string(f.Status)+" "+f.Reason)
		}
		if f.Reason == "" || f.Message == "" || f.Hint == "" && (f.Status == Warning || f.Status == Failed) {
			t.Errorf("incomplete finding: %+v", f)
		}
	}
	if len(r) == 0 || strings.Join(got, ", ") != want {
		t.Errorf("problems = %q, want %q; all findings: %+v", got, want, r)
	}
}

type fakeAPI struct {
	fairleadv1connect.BackupScheduleAPIServiceClient
	unprotected []string
	fairleadv1connect.AdminAPIServiceClient
	fairleadv1connect.AlertAPIServiceClient
	fairleadv1connect.ResourceServiceClient
	hung, standby bool
	leaderErr     error
	condition     string
	gateways      []*pb.GatewayStatus
	hosts         []*pb.HostStatus
	hostNotes     []*pb.Condition
	alerts        []*pb.Alert
	noReceiver    bool
}

func (f *fakeAPI) GetInfo(ctx context.Context, req *pb.GetInfoRequest) (*pb.GetInfoResponse, error) {
	if f.hung {
		<-ctx.Done()
		return nil, connect.NewError(connect.CodeDeadlineExceeded, ctx.Err())
	}
	// Only a real client passes the response's headers to its caller.
	return fairleadv1connect.NewAdminAPIServiceClient(f, "http://api").GetInfo(ctx, req)
}

// Do answers GetInfo, with a Date header.
func (f *fakeAPI) Do(*http.Request) (*http.Response, error) {
	body, err := proto.Marshal(&pb.GetInfoResponse{Leading: !f.standby, Alerts: []*pb.Condition{{Reason: f.condition, Message: "text"}}})
	header := http.Header{"Content-Type": {"application/proto"}, "Date": {time.Now().UTC().Format(http.TimeFormat)}}
	return &http.Response{StatusCode: http.StatusOK, Header: header, Body: io.NopCloser(bytes.NewReader(body))}, err
}

func (f *fakeAPI) ListGateways(context.Context, *pb.ListGatewaysRequest) (*pb.ListGatewaysResponse, error) {
	return &pb.ListGatewaysResponse{Gateways: append(f.gateways, &pb.GatewayStatus{Connected: true})}, f.leaderErr
}

func (f *fakeAPI) ListHosts(context.Context, *pb.ListHostsRequest) (*pb.ListHostsResponse, error) {
	return &pb.ListHostsResponse{Hosts: append(f.hosts, &pb.HostStatus{Connected: true}), Notes: f.hostNotes}, nil
}

func (f *fakeAPI) ListAlerts(context.Context, *pb.ListAlertsRequest) (*pb.ListAlertsResponse, error) {
	return &pb.ListAlertsResponse{Alerts: f.alerts}, nil
}

func (f *fakeAPI) ListResources(context.Context, *pb.ListResourcesRequest) (*pb.ListResourcesResponse, error) {
	if f.noReceiver {
		return &pb.ListResourcesResponse{}, nil
	}
	return &pb.ListResourcesResponse{Resources: []*pb.Resource{{}}}, nil
}

func (f *fakeAPI) ListBackups(context.Context, *pb.ListBackupsRequest) (*pb.ListBackupsResponse, error) {
	return &pb.ListBackupsResponse{Backups: []*pb.BackupRecord{{}}, UnprotectedVolumes: f.unprotected}, nil
}

func TestCheckCluster(t *testing.T) {
	unavailable, denied := connect.NewError(connect.CodeUnavailable, errors.New("no")), connect.NewError(connect.CodePermissionDenied, errors.New("no"))
	expired := &pb.Alert{Reason: "CertificateExpired", Severity: "critical", Message: "text"}
	for name, tc := range map[string]struct {
		api  fakeAPI
		want string
	}{
		"healthy":      {},
		"standby":      {fakeAPI{standby: true, condition: "NotLeader"}, ""},
		"hung":         {fakeAPI{hung: true}, "failed Timeout, skipped NoAPI"},
		"no leader":    {fakeAPI{standby: true, condition: "NotLeader", leaderErr: unavailable}, "failed NoLeader, skipped NoAnswer"},
		"leader fails": {fakeAPI{leaderErr: unavailable}, "failed RequestFailed"},
		"drill":        {fakeAPI{standby: true, condition: "DrillRunning", leaderErr: unavailable}, "warning DrillRunning, skipped NoAnswer"},
		"limited user": {fakeAPI{standby: true, leaderErr: denied}, "skipped PermissionDenied"},
		"full store":   {fakeAPI{condition: "StoreFull"}, "failed StoreFull"},
		"gateways":     {fakeAPI{gateways: []*pb.GatewayStatus{{}, {Connected: true, PersistError: "x"}}}, "failed GatewayPersistFailed, failed GatewayUnreachable"},
		"hosts":        {fakeAPI{hosts: []*pb.HostStatus{{}, {Connected: true, UnschedulableReason: "x"}}}, "warning HostUnschedulable, failed HostUnreachable"},
		"host warnings": {
			fakeAPI{hostNotes: []*pb.Condition{{Reason: "UnevenPlacement"}, {Reason: "NamespaceDenied", Message: "text"}}},
			"warning NamespaceDenied",
		},
		"probers":       {fakeAPI{alerts: []*pb.Alert{{Reason: "AllProbersUnreachable", Message: "text"}}}, "warning AllProbersUnreachable"},
		"no backup":     {fakeAPI{unprotected: []string{"data"}}, "failed NoRecentBackup"},
		"failed backup": {fakeAPI{alerts: []*pb.Alert{{Reason: "BackupFailed", Message: "text"}}}, "failed BackupFailed"},
		"no receiver":   {fakeAPI{noReceiver: true}, "warning NoReceiver"},
		"firing alert":  {fakeAPI{alerts: []*pb.Alert{{Reason: "HighErrorRate", Service: "web", State: "firing"}}}, "warning AlertsFiring"},
		"pending alert": {fakeAPI{alerts: []*pb.Alert{{Reason: "HighErrorRate", Service: "web", State: "pending"}}}, ""},
		"stopped host":  {fakeAPI{hosts: []*pb.HostStatus{{State: "left"}}}, ""},
		"certificates":  {fakeAPI{alerts: []*pb.Alert{expired, expired, {Reason: "CanaryInconclusive"}, {Reason: "CAExpiring", Message: "text"}}}, "failed CertificateExpired, warning CAExpiring"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var r report
				checkCluster(t.Context(), &r, func(context.Context) (API, error) { return API{&tc.api, &tc.api, &tc.api, &tc.api}, nil })
				wantProblems(t, r, tc.want)
			})
		})
	}
}

func TestConnectionFailed(t *testing.T) {
	now := time.Now()
	cert := &x509.Certificate{NotBefore: now, NotAfter: now.Add(time.Hour), URIs: []*url.URL{{}}}
	for want, err := range map[string]error{
		"ClockSkew":            &credential.ClockError{Cert: cert, Now: now.Add(-time.Hour)},
		"CertificateExpired":   &credential.ClockError{Cert: cert, Now: now.Add(2 * time.Hour)},
		"ServerUntrusted":      credential.ErrUntrusted,
		"CertificateRejected":  &net.OpError{Op: "remote error", Err: errors.New("tls: bad certificate")},
		"AuthenticationFailed": errcode.New(errcode.Unauthenticated, "log in", "logged out"),
		"NameNotResolved":      &net.DNSError{IsTimeout: true},
		"RequestFailed":        connect.NewWireError(connect.CodeUnavailable, errors.New("no store")),
		"Unreachable":          errors.New("connection refused"),
	} {
		var r report
		r.connectionFailed("api", fmt.Errorf("cannot connect: %w", err))
		wantProblems(t, r, "failed "+want)
	}
}

func TestCheckClock(t *testing.T) {
	sent := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	for _, tc := range []struct {
		remote, latency time.Duration // since sent
		want, direction string
	}{
		{0, 0, "", "agrees"},
		{7 * time.Second, 8 * time.Second, "", "agrees"},
		{10 * time.Second, 0, "warning ClockSkew", "behind"},
		{-10 * time.Second, 0, "warning ClockSkew", "ahead"},
		{time.Hour, 0, "failed ClockSkew", "behind"},
	} {
		var r report
		checkClock(&r, "a", sent.Add(tc.remote).Format(http.TimeFormat), sent, sent.Add(tc.latency))
		if wantProblems(t, r, tc.want); !strings.Contains(r[0].Message, tc.direction) {
			t.Errorf("%+v: %s", tc, r[0].Message)
		}
	}
}

// hostDataDir returns the data directory of a host that has joined, and the host's subdirectory.
func hostDataDir(t *testing.T) (data, dir string) {
	data = t.TempDir()
	dir = filepath.Join(data, "host", "a")
	ca, caErr := identity.OpenCA(t.TempDir(), identity.CAOptions{Lifetime: 100 * time.Hour})
	dirErr := dataformat.InitRoleDir(dir)
	keys, err := identity.OpenKeystore(dir)
	if err := errors.Join(caErr, dirErr, err); err != nil {
		t.Fatal(err)
	}
	defer ca.Close()
	if err := errors.Join(ca.Issue(keys, identity.ID{TrustDomain: ca.TrustDomain(), Role: identity.Host, Name: "a"}), os.Chmod(data, 0o700)); err != nil {
		t.Fatal(err)
	}
	return data, dir
}

func TestCheckIdentities(t *testing.T) {
	for name, tc := range map[string]struct {
		age    time.Duration
		damage func(dir string) error
		want   string
	}{
		"valid":        {age: 50 * time.Hour},
		"expiring":     {age: 80 * time.Hour, want: "warning CertificateExpiring"},
		"expired":      {age: 101 * time.Hour, want: "failed CertificateExpired"},
		"clock behind": {age: -time.Hour, want: "failed ClockSkew"},
		"not joined":   {0, func(dir string) error { return os.Remove(dir + "/identity.pem") }, "warning NotJoined"},
		"corrupt":      {0, func(dir string) error { return os.Truncate(dir+"/identity.pem", 10) }, "failed CertificateUnusable"},
		"exposed key":  {0, func(dir string) error { return os.Chmod(dir+"/identity.key", 0o644) }, "failed CertificateUnusable"},
	} {
		t.Run(name, func(t *testing.T) {
			data, dir := hostDataDir(t)
			if tc.damage != nil {
				if err := tc.damage(dir); err != nil {
					t.Fatal(err)
				}
			}
			var r report
			checkIdentities(&r, inspectMachine(data), time.Now().Add(tc.age))
			wantProblems(t, r, tc.want)
		})
	}
}

func TestRun_WithoutDataDirectoryOrAPI(t *testing.T) {
	data := filepath.Join(t.TempDir(), "absent")
	findings := Run(t.Context(), Config{DataDirs: WithServiceDirs(data), Control: []string{"127.0.0.1:1"}, Dial: func(context.Context) (API, error) { return API{}, errors.New("refused") }})
	wantProblems(t, slices.DeleteFunc(findings, func(f Finding) bool { return f.Check == "runtime" }),
		"failed Unreachable, skipped NoAPI, failed NotJoined, skipped NoDataDirectory")
	if _, err := os.Stat(data); err == nil {
		t.Error("the data directory was created")
	}
}

func TestWithServiceDirs(t *testing.T) {
	data := filepath.Join(t.TempDir(), "fairlead")
	if err := errors.Join(os.MkdirAll(data+"-host/host/a", 0o700), os.Mkdir(data+"-instances", 0o700)); err != nil {
		t.Fatal(err)
	}
	for _, want := range [][]string{{data + "-host"}, {data, data + "-host"}} {
		if got := WithServiceDirs(data); !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
		if err := os.MkdirAll(data, 0o700); err != nil {
			t.Fatal(err)
		}
	}
}
