package isolation

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"

	"github.com/settlemq/settle/internal/testkit/services"
)

func createVhost(ctx context.Context, s services.Service, address, name string) (string, removeFunc, error) {
	management := os.Getenv("SETTLE_RABBIT_API_URL")
	if management == "" {
		return "", nil, errors.New("set SETTLE_RABBIT_API_URL to the URL of the management API, with an administrator's login")
	}
	own, err := withPath(address, name)
	if err != nil {
		return "", nil, err
	}
	api := adminAPI{base: management + "/api/"}
	if _, err := api.call(ctx, http.MethodPut, "vhosts/"+name, "{}"); err != nil {
		return "", nil, fmt.Errorf("cannot create a virtual host; SETTLE_RABBIT_API_URL needs an administrator's login: %w", err)
	}
	remove := func(ctx context.Context) error {
		_, err := api.call(ctx, http.MethodDelete, "vhosts/"+name, "")
		return err
	}
	u, _ := url.Parse(own) // withPath has built it
	user := url.PathEscape(cmp.Or(u.User.Username(), "guest"))
	if _, err := api.call(ctx, http.MethodPut, "permissions/"+name+"/"+user, `{"configure":".*","write":".*","read":".*"}`); err != nil {
		return "", nil, errors.Join(fmt.Errorf("cannot grant access to a new virtual host: %w", err), remove(ctx))
	}
	return services.Variable(s) + "=" + own, remove, nil
}

// oneBundle are the policies of a new namespace. The broker loads each bundle separately.
const oneBundle = `{"bundles":{"numBundles":1,"boundaries":["0x00000000","0xffffffff"]}}`

func createNamespace(ctx context.Context, _ services.Service, _, name string) (string, removeFunc, error) {
	admin := os.Getenv("SETTLE_PULSAR_ADMIN_URL")
	if admin == "" {
		return "", nil, errors.New("set SETTLE_PULSAR_ADMIN_URL to the URL of the admin API")
	}
	api := adminAPI{base: admin + "/admin/v2/", token: os.Getenv("SETTLE_PULSAR_TOKEN")}
	namespace := "public/" + name
	if _, err := api.call(ctx, http.MethodPut, "namespaces/"+namespace, oneBundle); err != nil {
		return "", nil, fmt.Errorf(`cannot create a namespace; SETTLE_PULSAR_TOKEN needs to administer the tenant "public": %w`, err)
	}
	remove := func(ctx context.Context) error { return removeNamespace(ctx, api, namespace) }
	return services.PulsarNamespaceVariable + "=" + namespace, remove, nil
}

// removeNamespace deletes the topics first, because by default a broker deletes only empty namespaces.
func removeNamespace(ctx context.Context, api adminAPI, namespace string) error {
	for _, kind := range []struct{ list, suffix string }{{"/partitioned", "/partitions"}, {"", ""}} {
		answer, err := api.call(ctx, http.MethodGet, "persistent/"+namespace+kind.list, "")
		if err != nil {
			return err
		}
		var topics []string
		if err := json.Unmarshal(answer, &topics); err != nil {
			return err
		}
		for _, topic := range topics {
			path := strings.Replace(topic, "://", "/", 1) + kind.suffix + "?force=true"
			if _, err := api.call(ctx, http.MethodDelete, path, ""); err != nil {
				return err
			}
		}
	}
	_, err := api.call(ctx, http.MethodDelete, "namespaces/"+namespace, "")
	return err
}

// adminAPI is the HTTP API of a broker.
type adminAPI struct {
	base  string // may contain a login
	token string // optional
}

// call sends a request with an optional JSON body, and returns the response body.
func (a adminAPI) call(ctx context.Context, method, path, body string) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, method, a.base+path, strings.NewReader(body))
	if err != nil {
		return nil, errors.New("the address of the API is not a URL") // err would contain the password
	}
	request.Close = true
	request.Header.Set("Content-Type", "application/json")
	if a.token != "" {
		request.Header.Set("Authorization", "Bearer "+a.token)
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	answer, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode >= http.StatusMultipleChoices {
		err = fmt.Errorf("%s %s: %s: %.200s", method, path, response.Status, answer)
	}
	return answer, err
}
