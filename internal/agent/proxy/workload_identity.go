package proxy

import (
	"context"
	"crypto/tls"
	"net"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/agent"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// firstCertificateWait is how long calls wait for a workload's first certificate. It is below the time limit of a connection.
const firstCertificateWait = 3 * time.Second

// workloadClient makes the mutual TLS connections of one of an agent's workloads. The agent's certificate names no
// workload or namespace, so a service that limits callers by path gets one of the workload's own. Any other service
// needs none, and so can be called for the first time while the control plane is down.
type workloadClient struct {
	p            *Proxy
	asAgent      identity.ServiceClient
	certificates *agent.Certificates
	workload     string
	// waitEnd returns when calls stop waiting for the certificate. Its first call sets that time.
	waitEnd func() time.Time
}

func (m *Machine) newWorkloadClient(workload string) workloadClient {
	return workloadClient{
		p: m.p, asAgent: identity.ServiceClient{Credential: m.cfg.Credential, Revoked: m.cfg.Revoked},
		certificates: m.cfg.Certificates, workload: workload,
		waitEnd: sync.OnceValue(func() time.Time { return time.Now().Add(firstCertificateWait) }),
	}
}

// Handshake implements [upstream.Handshaker].
func (c workloadClient) Handshake(ctx context.Context, socket net.Conn, service, protocol string) (*tls.Conn, func(), error) {
	client := c.asAgent
	_, name := naming.CutTaggedHost(service) // a gateway that stands in for the service is asked for its host name
	if e, _ := c.p.describe(name); e.CallerPaths != "" && c.workload != "" {
		client.Credential = c.awaitCredential(ctx)
	}
	return client.Handshake(ctx, socket, service, protocol)
}

// awaitCredential returns the workload's credential or, if it has none that is valid, the agent's.
func (c workloadClient) awaitCredential(ctx context.Context) credential.Source {
	ctx, cancel := context.WithDeadline(ctx, c.waitEnd())
	defer cancel()
	for {
		_, files, changed := c.certificates.Get(c.workload)
		if own, err := files.Parse(); err == nil && own.ValidAt(time.Now()) {
			return own
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return c.asAgent.Credential
		}
	}
}
