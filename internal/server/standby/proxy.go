// Package standby lets a control-plane replica that is not the leader serve the API.
package standby

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"time"

	"connectrpc.com/connect"

	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/platform/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
)

// Config configures a Proxy.
type Config struct {
	Name      string // of this replica
	IsStandby func() bool
	Leader    func() leader.Info
	TLS       func() *tls.Config // returns a new client configuration with this replica's identity
}

// Proxy lets a standby replica forward the API requests that need the leader's in-memory state.
// Forwarded requests keep the original caller's identity.
type Proxy struct {
	cfg         Config
	transport   *http.Transport
	errorWriter *connect.ErrorWriter
}

// forwardedHeader marks requests forwarded by another replica, to prevent loops.
const forwardedHeader = "Fairlead-Forwarded-By"

const (
	dialTimeout    = 2 * time.Second
	forwardTimeout = 10 * time.Second
)

// NewProxy returns a Proxy that connects on first use.
func NewProxy(cfg Config) *Proxy {
	w := &Proxy{cfg: cfg, errorWriter: connect.NewErrorWriter()}
	w.transport = &http.Transport{DialTLSContext: w.dial, ForceAttemptHTTP2: true, IdleConnTimeout: time.Minute}
	return w
}

// Close closes idle connections to the leader.
func (px *Proxy) Close() { px.transport.CloseIdleConnections() }

// dial connects to the leader with this replica's control-plane certificate. No other role may make
// requests on behalf of another caller.
func (px *Proxy) dial(ctx context.Context, network, address string) (net.Conn, error) {
	cfg := px.cfg.TLS()
	cfg.NextProtos = []string{"h2", "http/1.1"}
	return (&tls.Dialer{NetDialer: &net.Dialer{Timeout: dialTimeout}, Config: cfg}).DialContext(ctx, network, address)
}

// leaderOnlyProcedures has a key for each RPC that other replicas must forward to the leader. The
// value says whether the RPC streams or waits; such RPCs are forwarded without a timeout.
var leaderOnlyProcedures = map[string]bool{
	fairleadv1connect.ServiceAPIServiceGetStatusProcedure:         false,
	fairleadv1connect.ServiceAPIServiceGetRolloutProcedure:        false,
	fairleadv1connect.ServiceAPIServiceListServicesProcedure:      false,
	fairleadv1connect.ServiceAPIServiceStreamLogsProcedure:        true,
	fairleadv1connect.ServiceAPIServiceExplainServiceProcedure:    false,
	fairleadv1connect.ServiceAPIServiceDeleteRevisionProcedure:    false,
	fairleadv1connect.DiscoveryAPIServiceListInstancesProcedure:   false,
	fairleadv1connect.DiscoveryAPIServiceExplainInstanceProcedure: false,
	fairleadv1connect.DiscoveryAPIServiceListFlapsProcedure:       false,
	fairleadv1connect.DiscoveryAPIServicePrepareDrillProcedure:    false,
	fairleadv1connect.DiscoveryAPIServiceStartDrillProcedure:      false,
	fairleadv1connect.DiscoveryAPIServiceGetDrillProcedure:        false,
	fairleadv1connect.DiscoveryAPIServiceStopDrillProcedure:       false,
	fairleadv1connect.DiscoveryAPIServiceListSubscribersProcedure: false,
	fairleadv1connect.DiscoveryAPIServiceGetPropagationProcedure:  false,
	fairleadv1connect.DiscoveryAPIServiceListRoutersProcedure:     false,
	fairleadv1connect.DiscoveryAPIServiceTestContractProcedure:    false,
	fairleadv1connect.DiscoveryAPIServiceDiffRuntimeProcedure:     false,
	fairleadv1connect.WorkloadServiceReportSelfProcedure:          false,
	fairleadv1connect.WorkloadServiceWithdrawSelfProcedure:        true,
	fairleadv1connect.ResolveServiceResolveProcedure:              false,
	fairleadv1connect.RegistryServiceRegisterProcedure:            false,
	fairleadv1connect.RegistryServiceRenewLeaseProcedure:          false,
	fairleadv1connect.RegistryServiceDeregisterProcedure:          false,
	fairleadv1connect.DiscoveryAPIServiceDecideGuardProcedure:     false,
	fairleadv1connect.DiscoveryAPIServiceGetContractProcedure:     false,
	fairleadv1connect.DiscoveryAPIServiceSetContractProcedure:     false,
	fairleadv1connect.DiscoveryAPIServiceGetPolicyProcedure:       false,
	fairleadv1connect.DiscoveryAPIServiceSetPolicyProcedure:       false,
	fairleadv1connect.CallerAPIServiceGetDefaultAccessProcedure:   false,
	fairleadv1connect.CallerAPIServiceSetDefaultAccessProcedure:   false,
	fairleadv1connect.CallerAPIServiceAllowCallersProcedure:       false,
	fairleadv1connect.ExposureAPIServiceExposeProcedure:           false,
	fairleadv1connect.ExposureAPIServiceUnexposeProcedure:         false,
	fairleadv1connect.SourceAPIServiceSetSourceProcedure:          false,
	fairleadv1connect.SourceAPIServiceDeleteSourceProcedure:       false,
	fairleadv1connect.SourceAPIServiceListSourcesProcedure:        false,
	fairleadv1connect.SourceAPIServiceSetServiceSourcesProcedure:  false,
	fairleadv1connect.SecretAPIServiceSetSecretProcedure:          false, // the leader must be able to decrypt it
	fairleadv1connect.AuditAPIServiceVerifyAuditLogProcedure:      true,
	fairleadv1connect.SinkAPIServiceSetSinkProcedure:              false,
	fairleadv1connect.SinkAPIServiceDeleteSinkProcedure:           false,
	fairleadv1connect.SinkAPIServiceListSinksProcedure:            false,
	fairleadv1connect.SignalAPIServiceSetSignalSourcesProcedure:   false,
	fairleadv1connect.SignalAPIServiceGetRegionSignalProcedure:    false,
	fairleadv1connect.AlertAPIServiceListAlertsProcedure:          false,
	fairleadv1connect.AlertAPIServiceSetAlertReceiverProcedure:    false,
	fairleadv1connect.AlertAPIServiceDeleteAlertReceiverProcedure: false,
	fairleadv1connect.AlertAPIServiceListAlertReceiversProcedure:  false,
	fairleadv1connect.AlertAPIServiceTestAlertReceiverProcedure:   false,
	fairleadv1connect.JobAPIServiceDeployJobProcedure:             true,
	fairleadv1connect.JobAPIServiceGetJobProcedure:                false,
	fairleadv1connect.JobAPIServiceListJobsProcedure:              false,
	fairleadv1connect.JobAPIServiceSuspendJobProcedure:            false,
	fairleadv1connect.JobAPIServiceDeleteJobProcedure:             false,
	fairleadv1connect.JobAPIServiceRunJobProcedure:                false,
	fairleadv1connect.JobAPIServiceGetRunProcedure:                false,
	fairleadv1connect.JobAPIServiceListRunsProcedure:              false,
	fairleadv1connect.JobAPIServiceCancelRunProcedure:             false,
	fairleadv1connect.JobAPIServiceStreamRunLogsProcedure:         true,
	fairleadv1connect.QueueAPIServiceCreateQueueProcedure:         false,
	fairleadv1connect.QueueAPIServiceUpdateQueueProcedure:         false,
	fairleadv1connect.QueueAPIServiceGetQueueProcedure:            false,
	fairleadv1connect.QueueAPIServiceListQueuesProcedure:          false,
	fairleadv1connect.QueueAPIServiceDeleteQueueProcedure:         false,
	fairleadv1connect.QueueAPIServicePublishTasksProcedure:        false,
	fairleadv1connect.QueueAPIServiceListQueueTasksProcedure:      false,
	fairleadv1connect.QueueAPIServiceRequeueTasksProcedure:        false,
	fairleadv1connect.QueueAPIServicePurgeQueueProcedure:          false,
	fairleadv1connect.AdminAPIServiceListGatewaysProcedure:        false,
	fairleadv1connect.AdminAPIServiceListHostsProcedure:           false,
	fairleadv1connect.DiscoveryAPIServiceListProbersProcedure:     false,
	fairleadv1connect.AdminAPIServiceRetireGatewayProcedure:       false,
	fairleadv1connect.AdminAPIServiceRetireHostProcedure:          false,
	fairleadv1connect.AdminAPIServiceDrainHostProcedure:           false,
	fairleadv1connect.AdminAPIServiceUndrainHostProcedure:         false,

	fairleadv1connect.FailoverAPIServiceStartFailoverProcedure:     false,
	fairleadv1connect.FailoverAPIServiceRestoreFailoverProcedure:   false,
	fairleadv1connect.FailoverAPIServiceConfirmFailoverProcedure:   false,
	fairleadv1connect.FailoverAPIServiceGetFailoverStatusProcedure: false,

	fairleadv1connect.RebuildAPIServicePrepareRecomputeProcedure:        true,
	fairleadv1connect.RebuildAPIServiceRecomputeProcedure:               true,
	fairleadv1connect.RebuildAPIServiceRunRebuildDrillProcedure:         true,
	fairleadv1connect.RebuildAPIServiceListRebuildDrillsProcedure:       false,
	fairleadv1connect.RebuildAPIServiceSetRebuildDrillScheduleProcedure: false,

	fairleadv1connect.PeeringAPIServiceCreatePeerTokenProcedure:    false,
	fairleadv1connect.PeeringAPIServiceAddPeerProcedure:            true,
	fairleadv1connect.PeeringAPIServiceListPeersProcedure:          false,
	fairleadv1connect.PeeringAPIServiceRemovePeerProcedure:         false,
	fairleadv1connect.PeeringAPIServiceSetExportProcedure:          false,
	fairleadv1connect.PeeringAPIServiceDeleteExportProcedure:       false,
	fairleadv1connect.PeerDiffAPIServiceDiffPeerProcedure:          false,
	fairleadv1connect.PeerDiffAPIServiceReconcilePeerProcedure:     false,
	fairleadv1connect.PeeringAPIServiceListExportsProcedure:        false,
	fairleadv1connect.PeeringAPIServiceResolvePeerServiceProcedure: false,

	fairleadv1connect.DiscoveryAPIServiceGetEvidenceHistoryProcedure:  true,
	fairleadv1connect.DiscoveryAPIServiceGetTrafficHistoryProcedure:   false,
	fairleadv1connect.DiscoveryAPIServiceSetDisruptionBudgetProcedure: false,
	fairleadv1connect.DiscoveryAPIServiceSetFailoverProcedure:         false,
	fairleadv1connect.OverrideAPIServiceAddOverrideProcedure:          false,
	fairleadv1connect.OverrideAPIServiceApproveOverrideProcedure:      false,
	fairleadv1connect.OverrideAPIServiceRemoveOverrideProcedure:       false,
}

// Wrap returns a handler that forwards leader-only requests while this replica is a standby. It
// passes all other requests to localHandler.
func (px *Proxy) Wrap(localHandler http.Handler) http.Handler {
	return http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		streaming, leaderOnly := leaderOnlyProcedures[r.URL.Path]
		if r.URL.Path == fairleadv1connect.ServiceAPIServiceDeployProcedure && r.Header.Get(rpcauth.LeaderRequiredHeader) != "" {
			streaming, leaderOnly = true, true // a deploy may wait for an image registry
		}
		if !leaderOnly || !px.cfg.IsStandby() {
			localHandler.ServeHTTP(rw, r)
			return
		}
		leader := px.cfg.Leader()
		if leader.Address == "" || r.Header.Get(forwardedHeader) != "" {
			px.writeLeaderRequiredError(rw, r, errors.New(DescribeLeader(leader)))
			return
		}
		// The leader also ends a call whose token was revoked, and its response gives the reason.
		ctx, cancel := rpcauth.WithGracePeriod(r.Context())
		defer cancel()
		r = r.WithContext(ctx)
		if !streaming {
			ctx, cancel := context.WithTimeout(r.Context(), forwardTimeout)
			defer cancel()
			r = r.WithContext(ctx)
		}
		px.reverseProxyTo(leader.Address).ServeHTTP(rw, r)
	})
}

func (px *Proxy) reverseProxyTo(address string) *httputil.ReverseProxy {
	return &httputil.ReverseProxy{
		Rewrite: func(p *httputil.ProxyRequest) {
			p.SetURL(&url.URL{Scheme: "https", Host: address})
			p.Out.Header.Set(forwardedHeader, px.cfg.Name)
			rpcauth.SetPrincipal(p.Out.Header, p.In.Header, identity.PeerFromContext(p.In.Context()))
		},
		Transport: px.transport, FlushInterval: -1,
		ErrorHandler: func(rw http.ResponseWriter, r *http.Request, err error) {
			if refused, ok := errors.AsType[*connect.Error](err); ok { // the body exceeded a limit
				_ = px.errorWriter.Write(rw, r, refused) // fails only if the client has disconnected
				return
			}
			px.writeLeaderRequiredError(rw, r, fmt.Errorf("cannot reach the leader at %s: %w", address, err))
		},
	}
}

func (px *Proxy) writeLeaderRequiredError(rw http.ResponseWriter, r *http.Request, cause error) {
	err := errcode.New(errcode.Unavailable, "retry in a few seconds, or select another replica with --api; if no replica becomes the leader, check PostgreSQL",
		"this request requires the leader: %w", cause)
	// The write fails only if the client has disconnected.
	_ = px.errorWriter.Write(rw, r, errcode.ToConnect(err))
}
