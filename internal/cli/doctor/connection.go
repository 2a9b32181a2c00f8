package doctor

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"time"

	"connectrpc.com/connect"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

const (
	clockHint = "Synchronize the clocks of both machines with NTP."
	// maxSkew is the difference between clocks above which logs and timestamps become misleading.
	maxSkew = 5 * time.Second
)

// checkControl connects to each control-plane address with the certificate of each local role.
func checkControl(ctx context.Context, r *report, m machine, addresses []string) {
	tested := false
	for _, address := range addresses {
		clockChecked := false
		for _, id := range m.identities {
			if id.credential == nil || id.name == "control" || id.name == operatorName {
				continue
			}
			tested = true
			sent := time.Now()
			date, err := fetchDate(ctx, id.credential, address)
			if err != nil {
				r.connectionFailed("control", fmt.Errorf("cannot connect to %s as %s: %w", address, id.name, err))
				continue
			}
			r.ok("control", "Connected", "The control plane at "+address+" trusts "+id.name+", and is trusted by it.")
			if !clockChecked {
				checkClock(r, address, date, sent, time.Now())
				clockChecked = true
			}
		}
	}
	if len(addresses) > 0 && !tested {
		r.fail("control", "NotJoined", "Cannot test --control: no role has a usable certificate in the data directory.",
			"Pass the role's --data directory, and run this command as its owner or as root.")
	}
}

// fetchDate returns the Date header of a control-plane replica, over mutual TLS.
func fetchDate(ctx context.Context, c *credential.Credential, address string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	t := &http.Transport{TLSClientConfig: credential.ClientTLS(c, time.Now, string(identity.Control)), DisableKeepAlives: true}
	// The HTTP server answers OPTIONS * itself, so this needs no permission and leaves no audit record.
	req := &http.Request{Method: http.MethodOptions, URL: &url.URL{Scheme: "https", Host: address, Opaque: "*"}, Header: http.Header{}}
	resp, err := t.RoundTrip(req.WithContext(ctx))
	if err != nil {
		return "", err
	}
	return resp.Header.Get("Date"), resp.Body.Close()
}

// connectionFailed reports why the control plane cannot be reached or used.
func (r *report) connectionFailed(check string, err error) {
	reason, hint := classifyConnectionError(err)
	if connect.IsWireError(err) {
		err = errcode.FromConnect(err)
	} else if connect.CodeOf(err) == connect.CodeDeadlineExceeded {
		err = fmt.Errorf("the API did not answer within %s", callTimeout)
	}
	r.fail(check, reason, err.Error(), cmp.Or(hint, errcode.HintOf(err),
		"Check that the control plane is running, and that it listens on this address."))
}

// classifyConnectionError returns no hint if the error has a better one.
func classifyConnectionError(err error) (reason, hint string) {
	var clock *credential.ClockError
	var invalid x509.CertificateInvalidError
	var timeout net.Error
	switch {
	case errors.As(err, &clock) && clock.Now.Before(clock.Cert.NotBefore):
		return "ClockSkew", clockHint
	case clock != nil, errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		return "CertificateExpired", "Check the clocks of both machines. If they are correct, renew the certificate."
	case errors.Is(err, credential.ErrUntrusted), errors.Is(err, credential.ErrWrongRole):
		return "ServerUntrusted", "Check the address. If the cluster's CA was replaced, join or log in again."
	case credential.IsRejection(err):
		return "CertificateRejected", "The CA that issued the certificate was probably retired. Join again with a new token."
	case errcode.CodeOf(err) == errcode.Unauthenticated, connect.CodeOf(err) == connect.CodeUnauthenticated,
		connect.CodeOf(err) == connect.CodePermissionDenied:
		return "AuthenticationFailed", ""
	case connect.IsWireError(err):
		return "RequestFailed", "The control plane is running. Check its log and its store."
	case errors.As(err, new(*net.DNSError)):
		return "NameNotResolved", "Check the address and this machine's DNS settings."
	case errors.As(err, &timeout) && timeout.Timeout():
		return "Timeout", "Check for a firewall that drops the connection, and for an overloaded or suspended server."
	}
	return "Unreachable", ""
}

// checkClock compares the Date header of a response with the times of the request and the response.
func checkClock(r *report, peer, date string, sent, received time.Time) {
	remote, err := http.ParseTime(date)
	if err != nil {
		r.skip("clock", "NoDate", "The response from "+peer+" has no Date header.", "")
		return
	}
	// The header is rounded down to a second, and was written at some time during the request. Only the
	// difference that this cannot explain counts, so a slow response does not look like a wrong clock.
	skew, direction := sent.Sub(remote.Add(time.Second)), "ahead of"
	if behind := remote.Sub(received); behind > skew {
		skew, direction = behind, "behind"
	}
	message := fmt.Sprintf("This machine's clock is %s %s that of %s.", credential.FormatAge(skew), direction, peer)
	switch {
	case skew >= credential.Backdate:
		r.fail("clock", "ClockSkew", message+" New certificates may be rejected.", clockHint)
	case skew > maxSkew:
		r.warn("clock", "ClockSkew", message, clockHint)
	default:
		r.ok("clock", "Synchronized", "This machine's clock agrees with that of "+peer+".")
	}
}
