// Package awstest runs moto, an AWS emulator, behind a proxy that records calls and injects faults.
// It imports no service client, so that tests link only the clients that they use.
package awstest

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"

	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// The region and account of all resources.
const (
	Region  = "us-east-1"
	Account = "123456789012"
)

// Moto is a running emulator with two IAM users. The code under test is the user "fairlead", and
// connects through the Proxy at URL. The test itself is an administrator, and connects directly.
type Moto struct {
	*Proxy
	URL    string
	Config aws.Config // for the code under test
	Admin  aws.Config // for the test's own calls, which are neither recorded nor subject to faults
}

// Start starts moto, and stops it when the test ends. The test must have called netns.Enter.
func Start(t testing.TB) *Moto {
	t.Helper()
	if !netns.Inside() {
		t.Fatal("moto assigns random addresses in 10.0.0.0/8: call netns.Enter first")
	}
	backend := &url.URL{Scheme: "http", Host: porttest.Free(t)}
	run(t, backend)
	m := &Moto{Admin: config(backend.String(), "setup", "setup")}
	m.Proxy = NewProxy(&httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(backend)
			r.Out.Host = r.In.Host // the signature covers it
		},
		ModifyResponse: correctResponse,
		ErrorHandler:   func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) },
	})
	m.Intercept("*", m.signAgain)
	server := httptest.NewServer(m.Proxy)
	t.Cleanup(func() {
		server.CloseClientConnections() // long polls
		server.Close()
	})
	m.URL = server.URL
	m.Admin = m.createUser(t, "admin", backend.String())
	m.Config = m.createUser(t, "fairlead", m.URL)
	m.Query(t, "iam:PutUserPolicy", "UserName", "admin", "PolicyName", "all", "PolicyDocument", policyAllowing([]any{"*"}))
	// By default, each DescribeTasks call moves a task toward STOPPED.
	m.control(t, "state-manager/set-transition", `{"model_name":"ecs::task","transition":{"progression":"manual","times":1000000000}}`)
	return m
}

func run(t testing.TB, address *url.URL) {
	t.Helper()
	log, err := os.Create(filepath.Join(t.TempDir(), "moto.log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	cmd := exec.Command("moto_server", "-H", address.Hostname(), "-p", address.Port())
	cmd.Env = append(os.Environ(), "MOTO_EC2_LOAD_DEFAULT_AMIS=false")
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		t.Fatalf("cannot start moto (run scripts/deps.sh all): %v", err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		if t.Failed() {
			out, _ := os.ReadFile(log.Name())
			t.Logf("end of moto's log:\n%s", out[max(0, len(out)-2000):])
		}
	})
	for deadline := time.Now().Add(3 * time.Minute); ; time.Sleep(100 * time.Millisecond) {
		resp, err := http.Get(address.String() + "/moto-api/")
		if err == nil {
			resp.Body.Close()
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("moto did not start: %v", err)
		}
	}
}

func config(endpoint, keyID, secret string) aws.Config {
	return aws.Config{
		Region: Region, BaseEndpoint: &endpoint,
		Credentials: aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
			return aws.Credentials{AccessKeyID: keyID, SecretAccessKey: secret}, nil
		}),
	}
}

func (m *Moto) createUser(t testing.TB, name, endpoint string) aws.Config {
	t.Helper()
	m.Query(t, "iam:CreateUser", "UserName", name)
	key := m.Query(t, "iam:CreateAccessKey", "UserName", name)
	return config(endpoint, key.Get("AccessKeyId"), key.Get("SecretAccessKey"))
}

// Env returns the variables that make a process's default AWS configuration equal to Config.
func (m *Moto) Env() []string {
	key, _ := m.Config.Credentials.Retrieve(context.Background())
	return []string{
		"AWS_ACCESS_KEY_ID=" + key.AccessKeyID, "AWS_SECRET_ACCESS_KEY=" + key.SecretAccessKey, "AWS_SESSION_TOKEN=",
		"AWS_REGION=" + Region, "AWS_ENDPOINT_URL=" + m.URL, "AWS_EC2_METADATA_DISABLED=true",
		"AWS_CONFIG_FILE=" + os.DevNull, "AWS_SHARED_CREDENTIALS_FILE=" + os.DevNull,
	}
}

// Setenv applies Env to this process until the test ends.
func (m *Moto) Setenv(t testing.TB) {
	for _, variable := range m.Env() {
		name, value, _ := strings.Cut(variable, "=")
		t.Setenv(name, value)
	}
}

// EnforceIAM makes moto check signatures, and limits the code under test to the actions that the
// policy files allow. It replaces the policies of an earlier call. Resources and conditions are
// ignored, because moto cannot evaluate them for most services.
func (m *Moto) EnforceIAM(t testing.TB, policyFiles ...string) {
	t.Helper()
	actions := []any{"sts:GetCallerIdentity"} // always allowed; a policy cannot be empty
	for _, file := range policyFiles {
		var policy struct {
			Statement []struct {
				Effect string
				Action any
			}
		}
		data, err := os.ReadFile(file)
		if err == nil {
			err = json.Unmarshal(data, &policy)
		}
		if err != nil {
			t.Fatalf("cannot read policy %s: %v", file, err)
		}
		for _, s := range policy.Statement {
			if s.Effect == "Allow" {
				actions = append(actions, s.Action)
				// AWS authorizes the batch operation as sqs:DeleteMessage, but moto uses its own name.
				if strings.Contains(fmt.Sprint(s.Action), "sqs:DeleteMessage") {
					actions = append(actions, "sqs:DeleteMessageBatch")
				}
			}
		}
	}
	m.Query(t, "iam:PutUserPolicy", "UserName", "fairlead", "PolicyName", "test", "PolicyDocument", policyAllowing(actions))
	m.control(t, "reset-auth", "0")
}

// policyAllowing returns a policy with one statement for each element, an action or a list of them.
func policyAllowing(actions []any) string {
	var statements []any
	for _, action := range actions {
		statements = append(statements, map[string]any{"Effect": "Allow", "Action": action, "Resource": "*"})
	}
	data, _ := json.Marshal(map[string]any{"Version": "2012-10-17", "Statement": statements})
	return string(data)
}

// control calls moto's own API.
func (m *Moto) control(t testing.TB, path, body string) {
	t.Helper()
	req, _ := http.NewRequest(http.MethodPost, *m.Admin.BaseEndpoint+"/moto-api/"+path, strings.NewReader(body))
	send(t, path, req)
}

// XML is the response to a Query.
type XML string

// All returns the text of the elements with the given name that have no children.
func (x XML) All(element string) (values []string) {
	for _, match := range regexp.MustCompile("<"+element+">([^<]*)</").FindAllStringSubmatch(string(x), -1) {
		values = append(values, match[1])
	}
	return values
}

// Get returns the first value of All, or "".
func (x XML) Get(element string) string { return append(x.All(element), "")[0] }

var queryVersions = map[string]string{
	"autoscaling": "2011-01-01", "ec2": "2016-11-15", "elasticloadbalancing": "2015-12-01", "iam": "2010-05-08", "sts": "2011-06-15",
}

// Query calls an API that uses the query protocol, such as "ec2:CreateVpc", as the administrator.
// params are alternating names and values.
func (m *Moto) Query(t testing.TB, action string, params ...string) XML {
	t.Helper()
	service, operation, _ := strings.Cut(action, ":")
	form := url.Values{"Action": {operation}, "Version": {queryVersions[service]}}
	for i := 0; i < len(params); i += 2 {
		form.Set(params[i], params[i+1])
	}
	return XML(m.call(t, action, http.Header{"Content-Type": {formType}}, []byte(form.Encode())))
}

var jsonTargets = map[string]string{
	"ecs": "AmazonEC2ContainerServiceV20141113", "events": "AWSEvents", "servicediscovery": "Route53AutoNaming_v20170314", "sqs": "AmazonSQS",
}

// JSON calls an API that uses the JSON protocol, such as "sqs:CreateQueue", as the administrator.
// It decodes the response into out, unless out is nil.
func (m *Moto) JSON(t testing.TB, action string, in, out any) {
	t.Helper()
	service, operation, _ := strings.Cut(action, ":")
	body, err := json.Marshal(in)
	if err != nil {
		t.Fatal(err)
	}
	header := http.Header{"Content-Type": {"application/x-amz-json-1.1"}, "X-Amz-Target": {jsonTargets[service] + "." + operation}}
	if service == "sqs" {
		header.Set("Content-Type", "application/x-amz-json-1.0")
	}
	if body = m.call(t, action, header, body); out != nil {
		if err := json.Unmarshal(body, out); err != nil {
			t.Fatalf("cannot decode the response to %s: %v", action, err)
		}
	}
}

// CreateQueue creates an SQS queue and returns its URL. Its visibility timeout is short, because moto
// also delivers messages to long polls that their clients have abandoned.
func (m *Moto) CreateQueue(t testing.TB, name string) string {
	t.Helper()
	var out struct{ QueueURL string }
	m.JSON(t, "sqs:CreateQueue", map[string]any{"QueueName": name, "Attributes": map[string]string{"VisibilityTimeout": "2"}}, &out)
	return out.QueueURL
}

// CreateSubnet creates a VPC with one subnet, 10.200.0.0/16 in zone us-east-1a, and returns their IDs.
func (m *Moto) CreateSubnet(t testing.TB) (vpc, subnet string) {
	t.Helper()
	const cidr = "10.200.0.0/16"
	vpc = m.Query(t, "ec2:CreateVpc", "CidrBlock", cidr).Get("vpcId")
	// Without DNS host names, moto fails to run ECS tasks in the VPC.
	m.Query(t, "ec2:ModifyVpcAttribute", "VpcId", vpc, "EnableDnsHostnames.Value", "true")
	return vpc, m.Query(t, "ec2:CreateSubnet", "VpcId", vpc, "CidrBlock", cidr, "AvailabilityZone", Region+"a").Get("subnetId")
}

func (m *Moto) call(t testing.TB, action string, header http.Header, body []byte) []byte {
	t.Helper()
	ctx := context.Background() // not t.Context, so that cleanups can make calls
	req, _ := http.NewRequest(http.MethodPost, *m.Admin.BaseEndpoint+"/", bytes.NewReader(body))
	req.Header = header
	key, _ := m.Admin.Credentials.Retrieve(ctx)
	service, _, _ := strings.Cut(action, ":")
	digest := sha256.Sum256(body)
	if err := v4.NewSigner().SignHTTP(ctx, key, req, hex.EncodeToString(digest[:]), service, Region, time.Now()); err != nil {
		t.Fatal(err)
	}
	return send(t, action, req)
}

func send(t testing.TB, what string, req *http.Request) []byte {
	t.Helper()
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatalf("%s failed: %v", what, err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode >= http.StatusMultipleChoices {
		t.Fatalf("%s failed: status %d, error %v: %s", what, resp.StatusCode, err, body)
	}
	return body
}

var numericSize = regexp.MustCompile(`("(?:cpu|memory)": ?)(\d+)`)

// correctResponse rewrites the responses of moto that the SDK cannot decode.
func correctResponse(resp *http.Response) error {
	if signingService(resp.Request) == "s3" {
		return nil
	}
	body, err := io.ReadAll(resp.Body)
	resp.Body.Close()
	switch code := XML(body).Get("Code"); {
	case code != "" && (resp.StatusCode == http.StatusUnauthorized || resp.StatusCode == http.StatusForbidden):
		// Authentication errors are XML in one format, whatever the protocol.
		w := httptest.NewRecorder()
		writeError(w, resp.Request, resp.StatusCode, code, XML(body).Get("Message"))
		resp.Header, body = w.Header(), w.Body.Bytes()
	case operation(resp.Request, nil) == "DescribeTasks":
		body = numericSize.ReplaceAll(body, []byte(`$1"$2"`))
	}
	resp.Header.Set("Content-Length", fmt.Sprint(len(body)))
	resp.Body, resp.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
	return err
}
