// Package s3test runs SeaweedFS, an S3 server that enforces Object Lock and permissions, from PATH.
// Call it inside a network namespace; see package netns.
package s3test

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/internal/testutil/s3test/seaweedfs"
)

// Credentials that the server accepts. Both access keys have the same secret key.
const (
	AccessKey         = "admin"
	ReadOnlyAccessKey = "reader"
	SecretKey         = "secret-for-tests"
	Region            = "us-east-1"
)

// Server is a running S3 server.
type Server struct {
	Endpoint string     // http://127.0.0.1:PORT
	Client   *s3.Client // has every permission

	process *os.Process
}

// Start runs a server until the test ends. It also sets the AWS credentials and region in the test's
// environment, which child processes inherit.
func Start(t *testing.T) *Server {
	t.Helper()
	dir, err := os.MkdirTemp("", "s3") // t.TempDir is too long for socket paths
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	address := porttest.Free(t)
	cmd := command(t, dir, address)
	logFile, err := os.Create(filepath.Join(dir, "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer logFile.Close()
	cmd.Stdout, cmd.Stderr = logFile, logFile
	if err := cmd.Start(); err != nil {
		t.Fatalf("cannot start SeaweedFS (run scripts/deps.sh all): %v", err)
	}
	t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() }) // it is slow to exit on SIGTERM

	s := &Server{Endpoint: "http://" + address, process: cmd.Process}
	s.Client = s3.New(s3.Options{
		BaseEndpoint: &s.Endpoint, UsePathStyle: true, Region: Region, Retryer: aws.NopRetryer{},
		Credentials: credentials.NewStaticCredentialsProvider(AccessKey, SecretKey, ""),
	})
	if err := s.awaitWritable(t.Context()); err != nil {
		output, _ := os.ReadFile(logFile.Name())
		t.Fatalf("SeaweedFS did not become ready: %v\n%s", err, output)
	}
	for name, value := range map[string]string{
		"AWS_ACCESS_KEY_ID": AccessKey, "AWS_SECRET_ACCESS_KEY": SecretKey, "AWS_REGION": Region, "AWS_EC2_METADATA_DISABLED": "true",
	} {
		t.Setenv(name, value)
	}
	return s
}

func command(t *testing.T, dir, address string) *exec.Cmd {
	t.Helper()
	identity := func(key string, actions ...string) map[string]any {
		return map[string]any{"name": key, "actions": actions, "credentials": []any{map[string]string{"accessKey": key, "secretKey": SecretKey}}}
	}
	config, err := json.Marshal(map[string]any{"identities": []any{
		identity(AccessKey, "Admin", "Read", "Write", "List"), identity(ReadOnlyAccessKey, "Read", "List", "GetBucketObjectLockConfiguration"),
	}})
	if err := errors.Join(err, os.WriteFile(filepath.Join(dir, "s3.json"), config, 0o600)); err != nil {
		t.Fatal(err)
	}
	return seaweedfs.Command(dir, address, func() string { return porttest.Free(t) }, "-s3.config="+filepath.Join(dir, "s3.json"))
}

// awaitWritable waits until the server stores an object, which is later than it accepts connections.
func (s *Server) awaitWritable(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	name := aws.String("ready")
	for {
		_, _ = s.Client.CreateBucket(ctx, &s3.CreateBucketInput{Bucket: name}) // an earlier attempt may have created it
		_, err := s.Client.PutObject(ctx, &s3.PutObjectInput{Bucket: name, Key: name, Body: strings.NewReader("x")})
		if err == nil || !retry.Sleep(ctx, 200*time.Millisecond) {
			return err
		}
	}
}

// CreateBucket creates a bucket and returns its URL for --bucket. Object Lock implies versioning.
func (s *Server) CreateBucket(t *testing.T, name string, objectLock bool) string {
	t.Helper()
	in := &s3.CreateBucketInput{Bucket: &name}
	if objectLock {
		in.ObjectLockEnabledForBucket = aws.Bool(true)
	}
	if _, err := s.Client.CreateBucket(t.Context(), in); err != nil {
		t.Fatalf("cannot create bucket %s: %v", name, err)
	}
	return s.URL(name)
}

// URL returns the value of --bucket for location, which is NAME or NAME/PREFIX.
func (s *Server) URL(location string) string { return "s3://" + location + "?endpoint=" + s.Endpoint }

// Suspend makes the server stop responding until resume is called.
func (s *Server) Suspend(t *testing.T) (resume func()) {
	t.Helper()
	if err := s.process.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	return func() { _ = s.process.Signal(syscall.SIGCONT) }
}
