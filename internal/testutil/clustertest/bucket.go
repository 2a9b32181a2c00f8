package clustertest

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/testutil/s3test/seaweedfs"
)

// bucketEnv has the credentials with which the replicas use the S3 server.
var bucketEnv = []string{"AWS_ACCESS_KEY_ID=test", "AWS_SECRET_ACCESS_KEY=test", "AWS_REGION=us-east-1", "AWS_EC2_METADATA_DISABLED=true"}

// s3Config accepts those credentials, and the unsigned requests that create the bucket.
const s3Config = `{"identities": [
	{"name": "test", "actions": ["Admin"], "credentials": [{"accessKey": "test", "secretKey": "test"}]},
	{"name": "anonymous", "actions": ["Admin"]}
]}`

// Bucket is a SeaweedFS bucket behind a proxy that can stop forwarding.
type Bucket struct {
	url   string // the value of --bucket
	proxy http.Handler

	mu       sync.Mutex
	released chan struct{} // nil unless the bucket hangs
	held     int           // requests that arrived during the current hang
}

// Hang makes requests wait without a response until resume is called, which returns their number.
func (b *Bucket) Hang() (resume func() (held int)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.released, b.held = make(chan struct{}), 0
	return func() int {
		b.mu.Lock()
		defer b.mu.Unlock()
		close(b.released)
		b.released = nil
		return b.held
	}
}

func (b *Bucket) serveHTTP(w http.ResponseWriter, r *http.Request) {
	b.mu.Lock()
	released := b.released
	b.held++
	b.mu.Unlock()
	if released != nil {
		select {
		case <-released:
		case <-r.Context().Done():
			return
		}
	}
	b.proxy.ServeHTTP(w, r)
}

// startBucket starts the S3 server and its proxy, and creates the bucket.
func (c *Cluster) startBucket(ctx context.Context, dir string) (*Bucket, error) {
	logFile, err := os.Create(dir + ".log")
	if err != nil {
		return nil, err
	}
	c.closers = append(c.closers, func() { logFile.Close() })
	config := filepath.Join(dir, "s3.json")
	err = errors.Join(os.MkdirAll(dir, 0o755), os.WriteFile(config, []byte(s3Config), 0o600))
	freeAddress := func() string {
		address, errReserve := c.reserveAddress()
		err = errors.Join(err, errReserve)
		return address
	}
	server := &url.URL{Scheme: "http", Host: freeAddress()}
	cmd := seaweedfs.Command(dir, server.Host, freeAddress, "-s3.config="+config)
	if err != nil {
		return nil, err
	}
	cmd.Stdout, cmd.Stderr = logFile, logFile
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("cannot start SeaweedFS (run scripts/deps.sh faults): %w", err)
	}
	c.closers = append(c.closers, func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	if err := createBucket(ctx, server.JoinPath(Region).String()); err != nil {
		return nil, fmt.Errorf("cannot create the bucket: %w", err)
	}

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	proxy := httputil.NewSingleHostReverseProxy(server)
	proxy.ErrorLog = log.New(logFile, "proxy: ", log.LstdFlags)
	b := &Bucket{url: fmt.Sprintf("s3://%s/fairlead?endpoint=http://%s", Region, listener.Addr()), proxy: proxy}
	front := &http.Server{Handler: http.HandlerFunc(b.serveHTTP)}
	go func() { _ = front.Serve(listener) }()
	c.closers = append(c.closers, func() { front.Close() })
	return b, nil
}

// createBucket waits until the server stores an object, which is later than it accepts connections.
func createBucket(ctx context.Context, bucketURL string) error {
	for deadline := time.Now().Add(2 * time.Minute); ; {
		_ = put(ctx, bucketURL, "") // an earlier attempt may have created it
		err := put(ctx, bucketURL+"/ready", "x")
		if err == nil || time.Now().After(deadline) || !retry.Sleep(ctx, 200*time.Millisecond) {
			return err
		}
	}
}

func put(ctx context.Context, target, body string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodPut, target, strings.NewReader(body))
	if err != nil {
		return err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return errors.New(resp.Status)
	}
	return nil
}
