// Package promquery evaluates the queries of rollouts' gates. Only the operator of the control plane chooses the server.
// Whoever deploys chooses the query, and whoever views the service sees the result, so that has only numbers: no labels,
// no address and no response body.
package promquery

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
)

const maxResponseBytes = 1 << 20

// Client queries one server that has Prometheus's HTTP API.
type Client struct {
	// URL is the server's base URL, or empty if there is none. Its user and password are sent with basic authentication.
	URL string
	// TokenFile, if set, has a bearer token. It is read for each query.
	TokenFile string
	Log       *slog.Logger // gets the causes that errors leave out
}

// A redirect could send the credentials, or a deployer's query, to a server that the operator did not choose.
var httpClient = &http.Client{CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}

type response struct {
	Status, ErrorType, Error string
	Data                     struct {
		ResultType string
		Result     json.RawMessage
	}
}

// Query returns the current values of a query whose result is an instant vector or a scalar.
func (c Client) Query(ctx context.Context, query string) ([]float64, error) {
	if c.URL == "" {
		return nil, errors.New("the control plane has no --prometheus-url")
	}
	resp, err := c.post(ctx, query)
	if err != nil {
		c.Log.Warn("cannot query Prometheus for a gate", "error", err)
		return nil, errors.New("cannot reach Prometheus; the control plane's log has the cause")
	}
	defer resp.Body.Close()
	var r response
	err = json.NewDecoder(io.LimitReader(resp.Body, maxResponseBytes)).Decode(&r)
	switch {
	case r.ErrorType == "bad_data": // it quotes only the query
		return nil, fmt.Errorf("the query is invalid: %.200q", r.Error)
	case resp.StatusCode != http.StatusOK:
		return nil, fmt.Errorf("the query got the status %d from Prometheus", resp.StatusCode)
	case err != nil, r.Status != "success":
		return nil, errors.New("the response is not a result of at most 1 MiB")
	}
	return r.values()
}

func (c Client) post(ctx context.Context, query string) (*http.Response, error) {
	endpoint, err := url.JoinPath(c.URL, "api/v1/query")
	if err != nil {
		return nil, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, endpoint, strings.NewReader(url.Values{"query": {query}}.Encode()))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if c.TokenFile != "" {
		token, err := os.ReadFile(c.TokenFile)
		if err != nil {
			return nil, err
		}
		req.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(token)))
	}
	return httpClient.Do(req)
}

// sample is a time and a value.
type sample [2]any

func (r response) values() (values []float64, err error) {
	var series []struct{ Value sample }
	switch r.Data.ResultType {
	case "vector":
		err = json.Unmarshal(r.Data.Result, &series)
	case "scalar":
		series = make([]struct{ Value sample }, 1)
		err = json.Unmarshal(r.Data.Result, &series[0].Value)
	default:
		return nil, errNotNumbers
	}
	if err != nil {
		return nil, errNotNumbers
	}
	for _, s := range series {
		text, _ := s.Value[1].(string)
		value, err := strconv.ParseFloat(text, 64)
		if err != nil {
			return nil, errNotNumbers
		}
		values = append(values, value)
	}
	return values, nil
}

var errNotNumbers = errors.New("the result is not a scalar or an instant vector of numbers")
