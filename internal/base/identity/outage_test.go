package identity_test

import (
	"crypto/tls"
	"crypto/x509"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/testutil/mtlstest"
)

func TestServiceCertificates_OutlastAnyOutage(t *testing.T) {
	const day, year = 24 * time.Hour, 365 * 24 * time.Hour
	const renewal = identity.DefaultLifetime / 3
	for name, tc := range map[string]struct {
		own, peer time.Duration // the certificates' ages
		accepted  bool
	}{
		"outage of nine hours":                {9 * time.Hour, 9 * time.Hour, true},
		"outage of a year":                    {year, year, true},
		"the peer was about to renew":         {year, year + renewal, true},
		"the peer has renewed first":          {year, 0, true},
		"only the peer is cut off":            {0, 19*day + renewal, true},
		"expired without an outage":           {day, identity.DefaultLifetime + time.Hour, false},
		"expired before the outage had begun": {year, year + identity.DefaultLifetime, false},
	} {
		now := time.Now().Add(-2 * year)
		ca := mtlstest.NewCA(t, identity.CAOptions{Now: func() time.Time { return now }})
		now = time.Now().Add(-tc.own)
		own := ca.Issue("service/web", identity.ForHost("h1"), identity.ForWorkload("w"))
		now = time.Now().Add(-tc.peer)
		peer := ca.Issue("service/db", identity.ForHost("h2"), identity.ForWorkload("d"))

		conn, err := tls.Dial("tcp", mtlstest.Serve(t, mtlstest.ServerTLS(peer), nil), credential.ServiceTLS(own, "db", nil))
		if err == nil {
			conn.Close()
		}
		if (err == nil) != tc.accepted {
			t.Errorf("%s: as a server, the peer gives %v", name, err)
		}
		if err := own.VerifyCaller([]*x509.Certificate{peer.Leaf}, time.Now()); (err == nil) != tc.accepted {
			t.Errorf("%s: as a caller, the peer gives %v", name, err)
		}
	}
}
