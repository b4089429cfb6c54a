package rabbit

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/outage"
)

// This file reads queues and policies from the management API. It sends only GET requests.

const (
	managementTimeout = 15 * time.Second // for all requests of one check
	maxResponse       = 16 << 20
)

// management is a client for one vhost. It is safe for concurrent use.
type management struct {
	base   string // has no login, so errors may quote it
	login  *url.Userinfo
	vhost  string
	client *http.Client
	health outage.Check // shared by all sources, so that an outage is one warning

	openWait time.Duration // how long a session waits for the API before it opens
}

// newManagement returns the client for Config.ManagementURL, or nil if that is empty.
func newManagement(config *Config, nodes []node) (*management, *urlProblem) {
	if config.ManagementURL == "" {
		return nil, nil
	}
	const fix = `use the form "https://user:password@host:15671" and percent-encode special characters in the user and password`
	u, err := url.Parse(config.ManagementURL)
	switch {
	case err != nil, u.Scheme != "http" && u.Scheme != "https", u.Hostname() == "":
		return nil, &urlProblem{"not a valid http or https URL", fix} // err would quote the password
	case strings.ContainsAny(config.ManagementURL, "?#"), strings.Contains(u.Path, "@"):
		return nil, &urlProblem{"the URL contains a ? or #, or an @ after a /", fix}
	case u.User == nil:
		return nil, &urlProblem{"the URL has no user and password", fix}
	}
	transport, problem := managementTransport(config, nodes, u)
	if problem != nil {
		return nil, problem
	}
	login := u.User
	u.User = nil
	return &management{
		base:     strings.TrimSuffix(strings.TrimRight(u.String(), "/"), "/api"),
		login:    login,
		vhost:    nodes[0].uri.Vhost,
		openWait: maxPolicyWait,
		client: &http.Client{
			Transport:     transport,
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		},
	}, nil
}

// managementContext limits a check. It leaves most of the caller's time for the work that follows.
func managementContext(ctx context.Context) (context.Context, context.CancelFunc) {
	timeout := managementTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)/3)
	}
	return context.WithTimeout(ctx, timeout)
}

var errManagementDenied = errors.New("access refused; check the password, and give the user the management tag and access to the vhost")

// get decodes a collection of the vhost, such as "queues", into result.
func (m *management) get(ctx context.Context, collection string, query url.Values, result any) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("rabbit: management API at %s: %w", m.base, err)
		}
	}()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, m.base+"/api/"+collection+"/"+url.PathEscape(m.vhost), nil)
	if err != nil {
		return err
	}
	request.URL.RawQuery = query.Encode()
	password, _ := m.login.Password()
	request.SetBasicAuth(m.login.Username(), password)
	response, err := m.client.Do(request)
	if err != nil {
		return errors.Unwrap(err) // without the long URL of the *url.Error
	}
	defer response.Body.Close()
	switch status := response.StatusCode; status {
	case http.StatusOK:
	case http.StatusUnauthorized, http.StatusForbidden:
		return errManagementDenied
	default:
		return fmt.Errorf("status %d for the %s of vhost %q; check the URL", status, collection, m.vhost)
	}
	if err := json.NewDecoder(io.LimitReader(response.Body, maxResponse)).Decode(result); err != nil {
		return fmt.Errorf("invalid response: %w", err)
	}
	return nil
}

// queues returns the queues whose whole name matches a regular expression, with their policies.
func (m *management) queues(ctx context.Context, names string) ([]managedQueue, error) {
	// Without statistics the answer is current. Older servers report policies only as statistics,
	// which a new queue lacks for some seconds.
	for statistics := false; ; statistics = true {
		all, err := m.listQueues(ctx, names, statistics)
		if err != nil || !slices.ContainsFunc(all, func(q managedQueue) bool { return q.Effective == nil }) {
			return all, err
		}
		if statistics && !ctxtime.Sleep(ctx, time.Second) {
			return nil, fmt.Errorf("rabbit: management API at %s: no effective policies are reported; enable the server's metrics collector", m.base)
		}
	}
}

func (m *management) listQueues(ctx context.Context, names string, statistics bool) (all []managedQueue, err error) {
	query := url.Values{
		"name":      {"^(" + names + ")$"},
		"use_regex": {"true"},
		"page_size": {"500"},
		"columns":   {"name,type,arguments,policy,operator_policy,effective_policy_definition,messages,message_bytes"},
	}
	if !statistics {
		query.Set("disable_stats", "true")
	}
	for number := 1; ; number++ {
		var page struct {
			Items []managedQueue `json:"items"`
			Count int            `json:"page_count"`
		}
		query.Set("page", strconv.Itoa(number))
		if err := m.get(ctx, "queues", query, &page); err != nil {
			return nil, err
		}
		all = append(all, page.Items...)
		if len(all) == 0 {
			return nil, fmt.Errorf("rabbit: management API at %s: vhost %q lacks the queue; use the API of the same server", m.base, m.vhost)
		}
		if number >= page.Count {
			return all, nil
		}
	}
}

// serverPolicy is a policy or an operator policy.
type serverPolicy struct {
	Name       string     `json:"name"`
	Pattern    string     `json:"pattern"`
	Definition definition `json:"definition"`
	operator   bool
}

// policies returns the policies and operator policies of the vhost.
func (m *management) policies(ctx context.Context) ([]serverPolicy, error) {
	var all, operator []serverPolicy
	if err := m.get(ctx, "policies", nil, &all); err != nil {
		return nil, err
	}
	if err := m.get(ctx, "operator-policies", nil, &operator); err != nil {
		return nil, err
	}
	for _, p := range operator {
		p.operator = true
		all = append(all, p)
	}
	return all, nil
}
