package agent_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/agent"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

func TestCertificates_RenewsAndCaches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, err := identity.OpenCA(t.TempDir(), identity.CAOptions{})
		if err != nil {
			t.Fatal(err)
		}
		defer ca.Close()
		id := identity.ID{TrustDomain: ca.TrustDomain(), Role: identity.Agent, Name: "m1"}
		files, issueErr := ca.NewCredential(id)
		own, err := files.Parse()
		if err := errors.Join(issueErr, err); err != nil {
			t.Fatal(err)
		}
		var knowsWorkloads atomic.Bool
		c := &agent.Certificates{Dir: t.TempDir(), Agent: own, Log: slog.New(slog.DiscardHandler), Sign: func(workload string) credential.SignFunc {
			return func(_ context.Context, csr []byte) (cert, bundle []byte, err error) {
				if !knowsWorkloads.Load() {
					workload = ""
				}
				cert, err = ca.Sign(csr, id, identity.ForAgentWorkload(workload))
				return cert, ca.Bundle(), err
			}
		}}
		go c.Run(t.Context())
		after := func(d time.Duration) credential.Files {
			time.Sleep(d)
			_, f, _ := c.Get("shop")
			return f
		}
		after(0)
		if after(time.Minute).Key != nil {
			t.Fatal("the workload got a certificate that names only the agent")
		}
		knowsWorkloads.Store(true)
		first := after(time.Minute)
		if issued, err := first.Parse(); err != nil || issued.ID() != id.String()+"/shop" || bytes.Equal(first.Key, files.Key) {
			t.Fatalf("got %v, %v", issued, err)
		}
		_, _, changed := c.Get("shop")
		if !bytes.Equal(after(time.Minute).Cert, first.Cert) {
			t.Error("the certificate was renewed too early")
		}
		<-changed
		renewed := after(time.Minute)
		_, cached, _ := (&agent.Certificates{Dir: c.Dir, Agent: own}).Get("shop")
		if bytes.Equal(renewed.Cert, first.Cert) || !bytes.Equal(cached.Cert, renewed.Cert) {
			t.Error("the renewed certificate is not the one on disk")
		}
	})
}
