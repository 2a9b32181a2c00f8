package regionsignal

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/arn"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"golang.org/x/sync/errgroup"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/awsconfig"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
)

const (
	arcLocation        = "arc" // the name under which routing controls are reported
	arcEndpointTimeout = 1500 * time.Millisecond
)

func validateARC(c *federation.ARCSource) error {
	if len(c.Controls) < 2 || len(c.Controls) > maxRegions {
		return errcode.New(errcode.Invalid, "add an entry to arc.controls for each region", "the signal needs routing controls for 2 to %d regions", maxRegions)
	}
	if len(c.Endpoints) == 0 || len(c.Endpoints) > maxLocations {
		return errcode.New(errcode.Invalid, "list the cluster's five endpoints in arc.endpoints",
			"the signal needs 1 to %d cluster endpoints", maxLocations)
	}
	seen := map[string]bool{}
	for region, control := range c.Controls {
		if err := checkRegionName(region); err != nil {
			return err
		}
		if a, err := arn.Parse(control); err != nil || !strings.Contains(a.Resource, "/routingcontrol/") {
			return errcode.New(errcode.Invalid,
				"use the form arn:aws:route53-recovery-control::ACCOUNT:controlpanel/ID/routingcontrol/ID",
				"invalid routing control ARN %q", control)
		}
		if seen[control] {
			return errcode.New(errcode.Invalid, "create a routing control for each region", "two regions have the routing control %s", control)
		}
		seen[control] = true
	}
	for region, endpoint := range c.Endpoints {
		if region == "" || !isHTTPURL(endpoint) {
			return errcode.New(errcode.Invalid, "use the form AWS_REGION=https://HOST/v1", "invalid cluster endpoint %s=%s", region, displayName(endpoint))
		}
	}
	return awsconfig.Validate(&pb.AWSAccess{RoleArn: c.RoleARN})
}

// arcSource reads routing controls. It keeps to one cluster endpoint until that fails.
type arcSource struct {
	config      *federation.ARCSource
	client      *http.Client
	endpoints   []string // keys of config.Endpoints
	current     int      // index in endpoints
	credentials aws.CredentialsProvider
}

func newARCSource(c *federation.ARCSource) *arcSource {
	endpoints := slices.Sorted(maps.Keys(c.Endpoints))
	return &arcSource{config: c, client: newHTTPClient(), endpoints: endpoints, current: rand.N(max(len(endpoints), 1))}
}

func (s *arcSource) poll(ctx context.Context) Reading {
	var failures []string
	for range s.endpoints {
		d, err := s.readControls(ctx, s.endpoints[s.current])
		switch {
		case err != nil:
			failures = append(failures, s.endpoints[s.current]+": "+err.Error())
			s.current = (s.current + 1) % len(s.endpoints)
		case len(d.Signal.Regions) == len(d.Regions):
			return Reading{Location: arcLocation, Err: problemf(AllOff, "the routing controls of all regions are off")}
		default:
			return Reading{Location: arcLocation, Document: d}
		}
	}
	slices.Sort(failures)
	return Reading{Location: arcLocation, Err: fmt.Errorf("no cluster endpoint can be read: %s", strings.Join(failures, "; "))}
}

// readControls reads every control from one endpoint. The signal has entries only for those that are off.
func (s *arcSource) readControls(ctx context.Context, awsRegion string) (Document, error) {
	ctx, cancel := context.WithTimeout(ctx, arcEndpointTimeout)
	defer cancel()
	credentials, err := s.retrieveCredentials(ctx, awsRegion)
	if err != nil {
		return Document{}, err
	}
	d := Document{
		Regions: slices.Sorted(maps.Keys(s.config.Controls)),
		Signal:  federation.Signal{Observed: true, Regions: map[string]federation.RegionSignal{}},
	}
	off := make([]bool, len(d.Regions))
	var group errgroup.Group
	for i, region := range d.Regions {
		group.Go(func() (err error) {
			off[i], err = s.isOff(ctx, credentials, awsRegion, s.config.Controls[region])
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return Document{}, err
	}
	for i, region := range d.Regions {
		if off[i] {
			d.Signal.Regions[region] = federation.RegionSignal{
				Off: true, Automatic: s.config.Automatic, Reason: "the routing control is off", Actor: "Route 53 ARC",
			}
		}
	}
	return d, nil
}

// retrieveCredentials uses the default chain. The SDK renews credentials in the background if ctx ends
// first. After a failure, the next call uses STS in another endpoint's region.
func (s *arcSource) retrieveCredentials(ctx context.Context, awsRegion string) (aws.Credentials, error) {
	if s.credentials == nil {
		cfg, err := awsconfig.Load(ctx, &pb.AWSAccess{Region: awsRegion, RoleArn: s.config.RoleARN})
		if err != nil {
			return aws.Credentials{}, err
		}
		s.credentials = cfg.Credentials
	}
	credentials, err := s.credentials.Retrieve(ctx)
	if err != nil {
		if ctx.Err() == nil {
			s.credentials = nil
		}
		return credentials, fmt.Errorf("cannot get AWS credentials: %w", err)
	}
	return credentials, nil
}

// isOff calls GetRoutingControlState, in the AWS JSON 1.0 protocol.
func (s *arcSource) isOff(ctx context.Context, credentials aws.Credentials, awsRegion, control string) (bool, error) {
	body, _ := json.Marshal(map[string]string{"RoutingControlArn": control}) // cannot fail
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, strings.TrimSuffix(s.config.Endpoints[awsRegion], "/")+"/", bytes.NewReader(body))
	if err != nil {
		return false, err
	}
	req.Header.Set("Content-Type", "application/x-amz-json-1.0")
	req.Header.Set("X-Amz-Target", "ToggleCustomerAPI.GetRoutingControlState")
	sum := sha256.Sum256(body)
	if err := v4.NewSigner().SignHTTP(ctx, credentials, req, hex.EncodeToString(sum[:]), "route53-recovery-cluster", awsRegion, time.Now()); err != nil {
		return false, err
	}
	resp, err := send(s.client, req)
	if err != nil {
		return false, err
	}
	defer resp.Body.Close()
	var out struct {
		RoutingControlState string
		ErrorType           string `json:"__type"`
		Message             string
	}
	err = json.NewDecoder(io.LimitReader(resp.Body, readLimit)).Decode(&out)
	switch {
	case resp.StatusCode != http.StatusOK:
		code := out.ErrorType[strings.LastIndex(out.ErrorType, "#")+1:]
		return false, fmt.Errorf("GetRoutingControlState returned status %d %.64s %.200s", resp.StatusCode, code, out.Message)
	case err != nil:
		return false, fmt.Errorf("cannot decode the response: %w", err)
	case out.RoutingControlState != "On" && out.RoutingControlState != "Off":
		return false, fmt.Errorf("unknown routing control state %.20q", out.RoutingControlState)
	}
	return out.RoutingControlState == "Off", nil
}

// Observe returns the signal that follows current when exactly the regions that are off in observed are
// off. It returns current if nothing has changed.
func Observe(current, observed federation.Signal) federation.Signal {
	if current.Observed && slices.Equal(OffRegions(current), OffRegions(observed)) {
		return current
	}
	next := federation.Signal{Sequence: current.Sequence + 1, Observed: true, Regions: map[string]federation.RegionSignal{}}
	for name, entry := range current.Regions {
		entry.Off = entry.Off && observed.Regions[name].Off
		next.Regions[name] = entry
	}
	for name, entry := range observed.Regions {
		if entry.Off && !current.Regions[name].Off {
			entry.OffSequence = next.Sequence
			next.Regions[name] = entry
		}
	}
	return next
}
