package attest

import (
	"encoding/base64"
	"encoding/json"
	"os"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// Audience is the audience that a service-account token must have.
const Audience = "fairlead"

// TokenHint describes how to obtain a suitable service-account token.
const TokenHint = "mount a projected serviceAccountToken volume with the audience " + Audience + ", and set --attest-token-file to its path"

// Claims holds the contents of a service-account token. They are unverified.
type Claims struct {
	Kubernetes struct {
		Namespace      string                `json:"namespace"`
		ServiceAccount struct{ Name string } `json:"serviceaccount"`
		Pod            struct{ Name string } `json:"pod"`
	} `json:"kubernetes.io"`
}

// ParseClaims decodes a token that is bound to a pod. It does not check the signature.
func ParseClaims(token string) (claims Claims, err error) {
	_, rest, _ := strings.Cut(token, ".")
	encoded, _, _ := strings.Cut(rest, ".")
	payload, err := base64.RawURLEncoding.DecodeString(encoded)
	if err != nil || json.Unmarshal(payload, &claims) != nil || claims.Kubernetes.Pod.Name == "" {
		return Claims{}, errcode.New(errcode.Invalid, TokenHint, "the token is not the service-account token of a pod")
	}
	return claims, nil
}

func (c Config) readToken() (string, error) {
	content, err := os.ReadFile(c.TokenFile)
	if err != nil {
		return "", errcode.New(errcode.Invalid, TokenHint, "cannot read the service-account token: %w", err)
	}
	return strings.TrimSpace(string(content)), nil
}
