package agent

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"log/slog"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
)

// Certificates keeps a key and certificate for each workload that has asked for one. They are cached on disk,
// so that clients can start during an outage. All fields are required. It is safe for concurrent use.
type Certificates struct {
	Dir string
	// Agent is the agent's own credential, which no workload receives.
	Agent credential.Source
	Sign  func(workload string) credential.SignFunc
	Log   *slog.Logger

	changed notify.Broadcast
	held    sync.Map // *credential.Files by workload; empty until they are issued
}

// Get returns the trust domain and a workload's credential, and a channel that is closed when they may have
// changed. Either is empty until it is known.
func (c *Certificates) Get(workload string) (trustDomain string, _ credential.Files, changed <-chan struct{}) {
	changed = c.changed.Wait()
	if own, err := c.Agent.Current(); err == nil {
		trustDomain = own.Leaf.URIs[0].Host
	}
	files, found := c.held.Load(workload)
	if !found {
		cached, _ := credential.Load(filepath.Join(c.Dir, workload)) // otherwise Run replaces it
		files, _ = c.held.LoadOrStore(workload, &cached)
	}
	return trustDomain, *files.(*credential.Files), changed
}

// Run obtains and renews the certificates until ctx is done. They follow the agent's through a CA rotation.
func (c *Certificates) Run(ctx context.Context) error {
	backoff := retry.Backoff{Initial: time.Second, Max: 10 * time.Second}
	for retry.Sleep(ctx, time.Second) {
		own, err := c.Agent.Current()
		if err != nil {
			continue
		}
		for workload, files := range c.held.Range {
			have, invalid := files.(*credential.Files).Parse()
			if invalid != nil || have.UntilRenewal(time.Now()) == 0 || credential.CAVersion(have.Leaf) < credential.CAVersion(own.Leaf) ||
				own.Verifier(time.Now()).VerifyChain([]*x509.Certificate{have.Leaf}) != nil {
				err = cmp.Or(c.issue(ctx, workload.(string)), err)
			}
		}
		if err == nil {
			backoff.Reset()
		} else if ctx.Err() == nil {
			c.Log.Warn("cannot obtain a workload's certificate; will retry", "error", err)
			backoff.Sleep(ctx)
		}
	}
	return nil
}

func (c *Certificates) issue(ctx context.Context, workload string) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	files, err := credential.Issue(ctx, c.Sign(workload))
	if err != nil {
		return err
	}
	// A control plane that does not know the request's field has signed the key as the agent's own.
	if issued, err := files.Parse(); err != nil || strings.Count(issued.Leaf.URIs[0].Path, "/") != 3 {
		return cmp.Or(err, errors.New("the control plane did not issue a workload's certificate"))
	}
	c.held.Store(workload, &files)
	c.changed.Notify()
	return files.Write(filepath.Join(c.Dir, workload))
}
