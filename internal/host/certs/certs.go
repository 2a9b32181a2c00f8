// Package certs obtains and renews the workload certificates of the services that run on a host.
package certs

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
)

// Issuer provides workload certificates to a host.
type Issuer struct {
	// Issue signs a certificate request for a revision assigned to this host. If nil, instances get no
	// certificates.
	Issue func(ctx context.Context, holder Holder, csrPEM []byte) (certPEM, bundlePEM []byte, err error)
	// Bundle returns the CAs that the host trusts, in PEM. Certificates issued with a different bundle
	// are replaced. If nil, that check is skipped.
	Bundle func() ([]byte, error)
	// Rotation, if set, takes part in CA rotations.
	Rotation *Rotation
}

const (
	firstIssueTimeout = 2 * time.Second // limits the delay to an instance's start
	issueTimeout      = 10 * time.Second
	verifyInterval    = 5 * time.Minute // limits how long a damaged file goes unnoticed
)

// Holder identifies the instances that share a key: those of one revision or run. A name alone would
// also match the remaining instances of a deleted service.
type Holder struct{ Service, RevisionUID string }

func (h Holder) dirName() string { return h.Service + "." + h.RevisionUID }

// Instance identifies a process on this host that needs a copy of its service's certificate.
type Instance struct {
	ID string
	Holder
	Dir  string       // the instance's own directory; empty if it has none
	User *driver.User // nil means the host's user
}

// CertDir returns the directory that holds the instance's copy of the certificate.
func (inst Instance) CertDir() string { return filepath.Join(inst.Dir, "identity") }

// Manager caches one certificate per [Holder] on disk, so that instances started during a
// control-plane outage have one too. A missing certificate never prevents a start.
type Manager struct {
	Issuer    Issuer
	Dir       string
	Connected func() bool // reports whether the control plane is reachable
	// Renewed is called after a running instance's copy has been replaced.
	Renewed func(context.Context, Instance) error
	// Deliver, if set, takes the place of copies and of Renewed. It is called repeatedly to give a running instance
	// the certificate in dir, and reports whether the instance has it.
	Deliver func(instance, dir string) bool
	Log     *slog.Logger

	mu     sync.Mutex           // serializes renewals
	outage logthrottle.Throttle // limits warnings while renewals fail

	rotationOutage logthrottle.Throttle // used only by AdvanceRotation

	// Refresh uses these to skip unchanged certificates, since verifying one is expensive.
	verifiedUntil map[Holder]time.Time
	verifiedWith  []byte // the trusted CA bundle
	refreshedAt   time.Time
}

// CacheDir returns the directory of a holder's certificate, which only the host can write.
func (m *Manager) CacheDir(h Holder) string { return filepath.Join(m.Dir, h.dirName()) }

// Enabled reports whether instances get certificates. If not, no other method may be called.
func (m *Manager) Enabled() bool { return m.Issuer.Issue != nil }

// Install gives a new instance its service's certificate, if one is available.
func (m *Manager) Install(ctx context.Context, inst Instance) {
	if _, err := credential.Load(m.CacheDir(inst.Holder)); err != nil && m.Connected() { // another start may be writing it
		timeout := firstIssueTimeout
		if m.Deliver != nil { // a later delivery is slow and costly
			timeout = issueTimeout
		}
		m.renew(ctx, inst.Holder, timeout)
	}
	if m.Deliver != nil {
		return
	}
	err := cmp.Or(fsutil.MkdirExact(inst.CertDir(), 0o711), m.copyToInstance(inst))
	if err != nil && !errors.Is(err, credential.ErrNotFound) { // the instance may watch the empty directory
		m.Log.Warn("cannot install an instance's certificate", "instance", inst.ID, "error", err)
	}
}

// copyToInstance writes the service's cached certificate and key into the instance's directory.
func (m *Manager) copyToInstance(inst Instance) error {
	files, err := credential.Load(m.CacheDir(inst.Holder))
	if err != nil || inst.Dir == "" {
		return err
	}
	files.Managed, files.Disposable = true, true
	if user := inst.User; user != nil {
		files.Owner = &credential.Owner{UID: int(user.Credential.Uid), GID: int(user.Credential.Gid)}
	}
	return files.Write(inst.CertDir())
}

// Refresh renews missing or expiring certificates and updates the instances' copies. services lists
// the instances by holder. All other certificates are deleted. Calls must not overlap.
func (m *Manager) Refresh(ctx context.Context, services map[Holder][]Instance) {
	// Certificates follow the wall clock, which can be set back, and which counts a suspension.
	trusted, now := m.trustedBundle(), time.Now().Round(0)
	if m.verifiedUntil == nil || !bytes.Equal(trusted, m.verifiedWith) || now.Before(m.refreshedAt) {
		m.verifiedUntil, m.verifiedWith = map[Holder]time.Time{}, trusted
	}
	m.refreshedAt = now
	// It is read first, because holders that services lacks can get certificates during the renewals.
	entries, _ := os.ReadDir(m.Dir) // missing until the first certificate is issued
	for holder, instances := range services {
		if !now.Before(m.verifiedUntil[holder]) {
			m.verifiedUntil[holder] = now.Add(min(m.untilRenewal(holder, trusted), verifyInterval))
		}
		renewed := !now.Before(m.verifiedUntil[holder]) && m.renew(ctx, holder, issueTimeout)
		for _, inst := range instances {
			if missed := m.missedRenewal(inst); m.Deliver != nil || !renewed && !missed {
				continue
			}
			if err := errors.Join(m.copyToInstance(inst), m.Renewed(ctx, inst)); err != nil {
				m.Log.Warn("cannot update an instance's certificate", "instance", inst.ID, "error", err)
			}
		}
	}
	for _, e := range entries {
		service, uid, _ := strings.Cut(e.Name(), ".")
		if _, used := services[Holder{service, uid}]; !used && service != "" {
			delete(m.verifiedUntil, Holder{service, uid})
			if err := os.RemoveAll(filepath.Join(m.Dir, e.Name())); err != nil {
				m.Log.Warn("cannot delete an unused certificate", "service", service, "error", err)
			}
		}
	}
}

// AdvanceRotation does the host's part of a CA rotation. Call it after [Manager.Refresh].
func (m *Manager) AdvanceRotation(ctx context.Context, services map[Holder][]Instance, assignments Assignments) {
	if m.Issuer.Rotation == nil {
		return
	}
	err := m.Issuer.Rotation.Advance(ctx, assignments, func(bundle []byte) bool {
		for holder, instances := range services {
			// A service without a certificate does not depend on the old root.
			files, err := credential.Load(m.CacheDir(holder))
			if err == nil && (!issuedWith(files, bundle) || slices.ContainsFunc(instances, m.missedRenewal)) {
				return false
			}
		}
		return true
	})
	if err == nil {
		m.rotationOutage.RecordSuccess(time.Now())
	} else if ctx.Err() == nil && m.rotationOutage.RecordFailure(time.Now()) {
		m.Log.Warn("cannot move this host to the current CA; will retry", "error", err)
	}
}

// missedRenewal reports whether the instance's copy differs from the cached certificate, as when
// that was issued while the instance was starting, or just before the host crashed.
func (m *Manager) missedRenewal(inst Instance) bool {
	if m.Deliver != nil {
		return !m.Deliver(inst.ID, m.CacheDir(inst.Holder))
	}
	cached, err := os.ReadFile(filepath.Join(m.CacheDir(inst.Holder), credential.FileCert))
	return err == nil && inst.Dir != "" && !hasContent(filepath.Join(inst.CertDir(), credential.FileCert), cached)
}

func hasContent(path string, want []byte) bool {
	if info, err := os.Lstat(path); err != nil || info.Size() != int64(len(want)) { // the instance may own the file
		return false
	}
	got, err := os.ReadFile(path)
	return err == nil && bytes.Equal(got, want)
}

// untilRenewal returns the time until the service's certificate is past a third of its lifetime. It
// returns zero if the certificate is missing, not yet valid, or from a CA bundle other than trusted.
func (m *Manager) untilRenewal(holder Holder, trusted []byte) time.Duration {
	cert, err := credential.Open(m.CacheDir(holder))
	if err != nil {
		return 0
	}
	files, err := credential.Load(m.CacheDir(holder))
	if err == nil && trusted != nil && !issuedWith(files, trusted) {
		return 0
	}
	c, err := cert.Current()
	if err != nil {
		return 0
	}
	return c.UntilRenewal(time.Now())
}

// issuedWith reports whether files has the given bundle, and a certificate from its signing root.
func issuedWith(files credential.Files, bundle []byte) bool {
	c, err := files.Parse()
	return err == nil && bytes.Equal(bytes.TrimSpace(files.Bundle), bytes.TrimSpace(bundle)) && c.Leaf.CheckSignatureFrom(c.Bundle[0]) == nil
}

// trustedBundle returns the CAs that the host trusts, or nil if they are unknown.
func (m *Manager) trustedBundle() []byte {
	if m.Issuer.Bundle != nil {
		if trusted, err := m.Issuer.Bundle(); err == nil {
			return bytes.TrimSpace(trusted)
		}
	}
	return nil
}

// renew requests a certificate if the service still needs one, and reports whether it got one.
func (m *Manager) renew(ctx context.Context, holder Holder, timeout time.Duration) bool {
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.untilRenewal(holder, m.trustedBundle()) > 0 {
		return false // renewed by a concurrent call
	}
	err := m.issue(limited, holder)
	switch {
	case err == nil:
		m.outage.RecordSuccess(time.Now())
		return true
	case ctx.Err() == nil && m.outage.RecordFailure(time.Now()):
		m.Log.Warn("cannot obtain a workload certificate; instances keep running",
			"service", holder.Service, "error", err, "for", m.outage.Downtime(time.Now()).Round(time.Second))
	}
	return false
}

// issue obtains a certificate for a new key and caches both on disk.
func (m *Manager) issue(ctx context.Context, holder Holder) error {
	files, err := credential.Issue(ctx, func(ctx context.Context, csr []byte) (cert, bundle []byte, err error) {
		return m.Issuer.Issue(ctx, holder, csr)
	})
	if err != nil {
		return err
	}
	// The new key is written first. A crash then leaves a mismatched pair, which triggers renewal.
	return files.Write(m.CacheDir(holder))
}

// RemoteIssuer requests certificates from the first control-plane replica that answers.
func RemoteIssuer(keys *identity.Keystore, servers []string) Issuer {
	issue := func(ctx context.Context, holder Holder, csr []byte) (cert, bundle []byte, err error) {
		req := &pb.IssueServiceRequest{Service: holder.Service, RevisionUid: holder.RevisionUID, CsrPem: csr}
		resp, err := tryReplicas(keys, servers, errcode.Forbidden, func(c pb.IdentityServiceClient) (*pb.IssueServiceResponse, error) {
			return c.IssueService(ctx, req)
		})
		return resp.GetCertificatePem(), resp.GetBundlePem(), err
	}
	renew := func(ctx context.Context, req *pb.RenewAssignmentsRequest) (*pb.RenewAssignmentsResponse, error) {
		return tryReplicas(keys, servers, nil, func(c pb.IdentityServiceClient) (*pb.RenewAssignmentsResponse, error) {
			return c.RenewAssignments(ctx, req)
		})
	}
	return Issuer{Issue: issue, Bundle: keys.Bundle, Rotation: &Rotation{Keys: keys, Renew: renew}}
}

// tryReplicas makes a call to each replica in turn, until it succeeds or fails with final, which may be nil.
func tryReplicas[T any](keys *identity.Keystore, servers []string, final error, call func(pb.IdentityServiceClient) (T, error)) (resp T, err error) {
	for _, address := range servers {
		conn, dialErr := grpc.NewClient(address, grpc.WithTransportCredentials(identity.ClientCredentials(keys, identity.Control)))
		if dialErr != nil {
			err = fmt.Errorf("cannot connect to the control plane: %w", dialErr)
			continue
		}
		resp, err = call(pb.NewIdentityServiceClient(conn))
		if err = errors.Join(errcode.FromGRPC(err), conn.Close()); err == nil || errors.Is(err, final) {
			break
		}
	}
	return resp, err
}
