package kubernetes

import (
	"crypto/tls"
	"errors"
	"net"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/fairlead-platform/fairlead/internal/base/remote"
)

const remedyConfig = "check the source's kubeconfig with: kubectl --kubeconfig FILE get services"

// classify adds a reason and a remedy to a failed request.
func classify(err error) *remote.Error {
	if e, ok := errors.AsType[*remote.Error](err); ok {
		return e
	}
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	e := &remote.Error{Err: err}
	switch {
	case apierrors.IsUnauthorized(err):
		e.Reason, e.Remedy = remote.CredentialsInvalid, "the token or certificate is wrong or has expired; give the source a new kubeconfig"
	case strings.Contains(err.Error(), "getting credentials: "): // client-go has no type for a plugin's failure
		e.Reason, e.Remedy = remote.CredentialsInvalid, "check that the kubeconfig's credential plugin works on every control-plane replica"
	case apierrors.IsForbidden(err):
		e.Reason, e.Remedy = remote.PermissionDenied, "allow the source's account to list and watch services, pods and endpointslices.discovery.k8s.io"
	case apierrors.IsTooManyRequests(err):
		e.Reason, e.Remedy = remote.Throttled, "check the API server's load, and the FlowSchema that matches the source's account"
	case apierrors.IsNotFound(err):
		e.Reason, e.Remedy = remote.NotFound, "check that the kubeconfig's server is the API server of Kubernetes 1.21 or later"
	case untrusted:
		e.Reason, e.Remedy = remote.Misconfigured, "check the server and the certificate authority in the kubeconfig"
	default:
		e.Reason, e.Remedy = remote.Unreachable, "check the API server, and the network path to it from the control plane"
	}
	return e
}

func isDialError(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial"
}
