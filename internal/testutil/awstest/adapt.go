package awstest

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"time"

	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/smithy-go/encoding/cbor"
)

// serveCBOR passes a call that uses the RPC v2 CBOR protocol to next in the JSON protocol. The Cloud Map
// client uses the former, and moto supports only the latter.
func serveCBOR(w http.ResponseWriter, r *http.Request, body []byte, next http.Handler) {
	in, err := cbor.Decode(body)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	body, _ = json.Marshal(in) // the CBOR types are maps, slices and scalars
	r = r.Clone(r.Context())
	r.Header.Del("Smithy-Protocol")
	r.Header.Set("Content-Type", "application/x-amz-json-1.1")
	r.Header.Set("X-Amz-Target", strings.NewReplacer("/service/", "", "/operation/", ".").Replace(r.URL.Path))
	r.URL.Path, r.URL.RawPath, r.Body, r.ContentLength = "/", "", io.NopCloser(bytes.NewReader(body)), int64(len(body))
	response := httptest.NewRecorder()
	next.ServeHTTP(response, r)
	var out any
	if err := json.Unmarshal(response.Body.Bytes(), &out); err != nil {
		http.Error(w, response.Body.String(), http.StatusBadGateway)
		return
	}
	w.Header().Set("Smithy-Protocol", "rpc-v2-cbor")
	w.Header().Set("Content-Type", "application/cbor")
	w.WriteHeader(response.Code)
	_, _ = w.Write(cbor.Encode(toCBOR(out)))
}

// toCBOR converts decoded JSON. It drops dates and nulls, and treats numbers as unsigned integers.
func toCBOR(v any) cbor.Value {
	switch v := v.(type) {
	case map[string]any:
		m := cbor.Map{}
		for key, value := range v {
			if value != nil && !strings.HasSuffix(key, "Date") {
				m[key] = toCBOR(value)
			}
		}
		return m
	case []any:
		list := cbor.List{}
		for _, value := range v {
			list = append(list, toCBOR(value))
		}
		return list
	case float64:
		return cbor.Uint(v)
	case bool:
		return cbor.Bool(v)
	}
	return cbor.String(fmt.Sprint(v))
}

// signAgain replaces the signatures that moto would reject although the client's was correct: those of
// translated calls, and those of Route 53's GET requests, for which moto hashes its own parameters.
func (m *Moto) signAgain(_ http.ResponseWriter, r *http.Request, call Call) bool {
	if service := signingService(r); service == "servicediscovery" || service == "route53" && r.Method == http.MethodGet {
		key, _ := m.Config.Credentials.Retrieve(r.Context())
		digest := fmt.Sprintf("%x", sha256.Sum256([]byte(call.Body)))
		r.Header.Set("X-Amz-Content-Sha256", digest)
		r.Header.Del("Content-Length")
		_ = v4.NewSigner().SignHTTP(r.Context(), key, r, digest, service, Region, time.Now()) // moto reports a bad signature
	}
	return false
}
