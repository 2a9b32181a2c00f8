package openid

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"
)

// client returns the OAuth client, and a context that makes it trust the provider's CA.
func (p Provider) client(ctx context.Context) (context.Context, *oidc.Provider, *oauth2.Config, error) {
	provider, meta, client, err := p.discover(ctx)
	if err != nil {
		return nil, nil, nil, err
	}
	scopes := p.Scopes
	if len(scopes) == 0 {
		scopes = slices.DeleteFunc([]string{"email", "profile", "groups"}, func(s string) bool { return !slices.Contains(meta.Scopes, s) })
	}
	config := &oauth2.Config{ClientID: p.ClientID, Endpoint: provider.Endpoint(), Scopes: append([]string{oidc.ScopeOpenID}, scopes...)}
	config.Endpoint.AuthStyle = oauth2.AuthStyleInParams // a public client has no secret
	return oidc.ClientContext(ctx, client), provider, config, nil
}

// BrowserLogin obtains an ID token by the authorization code flow with PKCE. It calls open with the
// URL to visit, and receives the redirect at http://127.0.0.1:PORT/callback. Port 0 selects a free one.
func (p Provider) BrowserLogin(ctx context.Context, port int, open func(url string)) (string, error) {
	ctx, provider, config, err := p.client(ctx)
	if err != nil {
		return "", err
	}
	// The URL is passed to another program, so it must not name a file or an application.
	if u, err := url.Parse(config.Endpoint.AuthURL); err != nil || checkSecure(u) != nil {
		return "", fmt.Errorf("the provider's authorization endpoint %q is not an https:// URL", config.Endpoint.AuthURL)
	}
	listener, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
	if err != nil {
		return "", fmt.Errorf("cannot listen for the provider's redirect: %w", err)
	}
	config.RedirectURL = "http://" + listener.Addr().String() + "/callback"
	state, nonce, verifier := rand.Text(), rand.Text(), oauth2.GenerateVerifier()
	redirects := make(chan url.Values, 1)
	server := &http.Server{Handler: callbackHandler(state, redirects), ReadHeaderTimeout: requestTimeout}
	go server.Serve(listener) // it returns when the server is closed
	defer server.Close()

	open(config.AuthCodeURL(state, oidc.Nonce(nonce), oauth2.S256ChallengeOption(verifier)))
	var query url.Values
	select {
	case query = <-redirects:
	case <-ctx.Done():
		return "", fmt.Errorf("the login was not completed in the browser: %w", ctx.Err())
	}
	if query.Has("error") {
		return "", fmt.Errorf("the provider refused the login: %s: %s", query.Get("error"), query.Get("error_description"))
	}
	raw, err := idTokenOf(config.Exchange(ctx, query.Get("code"), oauth2.VerifierOption(verifier)))
	if err != nil {
		return "", err
	}
	token, err := provider.VerifierContext(ctx, &oidc.Config{ClientID: p.ClientID}).Verify(ctx, raw)
	if err != nil {
		return "", fmt.Errorf("the provider returned an invalid ID token: %w", err)
	}
	if token.Nonce != nonce {
		return "", errors.New("the provider returned the ID token of another login")
	}
	return raw, nil
}

// callbackHandler passes on the first redirect that has the state. Any web page can send requests to
// the port, so others are rejected without ending the login.
func callbackHandler(state string, redirects chan<- url.Values) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/callback" || r.URL.Query().Get("state") != state {
			http.Error(w, "This request does not belong to the login in progress.", http.StatusBadRequest)
			return
		}
		const page = "Return to the terminal to see the result of `fairlead auth login`. You can close this page.\n"
		w.Header().Set("Content-Length", strconv.Itoa(len(page)))
		fmt.Fprint(w, page)
		_ = http.NewResponseController(w).Flush() // the server is about to be closed
		select {
		case redirects <- r.URL.Query():
		default:
		}
	})
}

// DeviceLogin obtains an ID token by the device flow. It calls prompt with the URL to visit on any
// machine, and the code to enter or confirm there.
func (p Provider) DeviceLogin(ctx context.Context, prompt func(url, code string)) (string, error) {
	ctx, _, config, err := p.client(ctx)
	if err != nil {
		return "", err
	}
	if config.Endpoint.DeviceAuthURL == "" {
		return "", fmt.Errorf("the provider %s does not support the device flow", p.Issuer)
	}
	auth, err := config.DeviceAuth(ctx)
	if err != nil {
		return "", fmt.Errorf("cannot start the device flow: %w", err)
	}
	prompt(cmp.Or(auth.VerificationURIComplete, auth.VerificationURI), auth.UserCode)
	return idTokenOf(config.DeviceAccessToken(ctx, auth))
}

func idTokenOf(token *oauth2.Token, err error) (string, error) {
	if err != nil {
		return "", fmt.Errorf("cannot obtain an ID token: %w", err)
	}
	raw, _ := token.Extra("id_token").(string)
	if raw == "" {
		return "", errors.New("the provider returned no ID token")
	}
	return raw, nil
}
