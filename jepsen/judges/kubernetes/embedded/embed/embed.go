// Package embed stands in for the package through which Kubernetes' tests start etcd. So those tests run unchanged
// against any program that takes etcd's flags. It has only the names that they use.
package embed

import (
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"

	"holdfast/judges/launch"
)

// The environment variables that choose the server.
const (
	// ServerVariable has the command that takes etcd's flags, with its words on separate lines.
	ServerVariable = "JUDGED_SERVER"
	// ProxyVariable names a Holdfast program, if the tests shall go through its proxy.
	ProxyVariable = "JUDGED_PROXY"
	// LogsVariable names a directory that gets one log for each server.
	LogsVariable = "JUDGED_LOGS"
)

// Config has the settings of a server with one member.
type Config struct {
	Name, Dir, InitialCluster             string
	ListenPeerUrls, AdvertisePeerUrls     []url.URL
	ListenClientUrls, AdvertiseClientUrls []url.URL
	ClientTLSInfo                         transport.TLSInfo
	WatchProgressNotifyInterval           time.Duration
	QuotaBackendBytes                     int64

	// These have no effect: the server syncs, and logs to a file.
	UnsafeNoFsync    bool
	ZapLoggerBuilder any
}

// NewConfig returns the default settings.
func NewConfig() *Config { return &Config{Name: "default"} }

// NewZapLoggerBuilder ignores the logger.
func NewZapLoggerBuilder(any) any { return nil }

// InitialClusterFromName returns the list of founders.
func (c *Config) InitialClusterFromName(name string) string {
	return name + "=" + c.AdvertisePeerUrls[0].String()
}

// onLoopback returns the first URL with an address in place of its name.
func onLoopback(urls []url.URL) *url.URL {
	return &url.URL{Scheme: urls[0].Scheme, Host: "127.0.0.1:" + urls[0].Port()}
}

func (c *Config) flags() []string {
	flags := []string{
		"--name=" + c.Name,
		"--data-dir=" + filepath.Join(c.Dir, "data"),
		"--initial-cluster=" + c.InitialCluster,
		"--listen-peer-urls=" + onLoopback(c.ListenPeerUrls).String(),
		"--initial-advertise-peer-urls=" + c.AdvertisePeerUrls[0].String(),
		"--listen-client-urls=" + onLoopback(c.ListenClientUrls).String(),
		"--advertise-client-urls=" + c.AdvertiseClientUrls[0].String(),
	}
	if c.WatchProgressNotifyInterval != 0 {
		flags = append(flags, "--watch-progress-notify-interval="+c.WatchProgressNotifyInterval.String())
	}
	if c.QuotaBackendBytes != 0 {
		flags = append(flags, fmt.Sprint("--quota-backend-bytes=", c.QuotaBackendBytes))
	}
	return append(flags, c.tlsFlags("--cert-file", "--key-file", "--trusted-ca-file")...)
}

// tlsFlags gives the files for TLS to the flags with these names.
func (c *Config) tlsFlags(certificate, key, authority string) []string {
	files := c.ClientTLSInfo
	if files.Empty() {
		return nil
	}
	return []string{certificate, files.CertFile, key, files.KeyFile, authority, files.TrustedCAFile}
}

// Etcd is a running server.
type Etcd struct {
	Server *Server
}

// Server has the processes, and the URL for clients.
type Server struct {
	url   string
	stops []func()
}

// StartEtcd starts the server, and waits until it serves. Some tests time their first call.
func StartEtcd(config *Config) (_ *Etcd, err error) {
	if os.Getenv(ServerVariable) == "" {
		return nil, errors.New(ServerVariable + " is not set")
	}
	log, err := os.CreateTemp(os.Getenv(LogsVariable), "server-*.log")
	if err != nil {
		return nil, err
	}
	server := &Server{url: config.AdvertiseClientUrls[0].String()}
	defer func() {
		if err = errors.Join(err, log.Close()); err != nil {
			server.Stop()
		}
	}()

	words := append(strings.Split(os.Getenv(ServerVariable), "\n"), config.flags()...)
	stop, err := launch.Start(exec.Command(words[0], words[1:]...), log)
	if err != nil {
		return nil, err
	}
	server.stops = append(server.stops, stop)
	if err := launch.UntilLogged(log.Name(), "ready to serve client requests"); err != nil {
		return nil, err
	}
	if holdfast := os.Getenv(ProxyVariable); holdfast != "" {
		toNode, toCaller := config.tlsFlags("--cert", "--key", "--cacert"), config.tlsFlags("--cert-file", "--key-file", "--trusted-ca-file")
		address, stop, err := launch.Proxy(holdfast, server.url, log, append(toNode, toCaller...)...)
		if err != nil {
			return nil, err
		}
		server.stops = append(server.stops, stop)
		server.url = config.AdvertiseClientUrls[0].Scheme + "://" + address
	}
	return &Etcd{server}, nil
}

// Close ends the server.
func (e *Etcd) Close() { e.Server.Stop() }

// Err reports no error. A test whose server has died fails at its next call.
func (e *Etcd) Err() <-chan error { return closed[error]() }

// Stop ends the processes.
func (s *Server) Stop() {
	for _, stop := range s.stops {
		stop()
	}
	s.stops = nil
}

// ReadyNotify is ready at once, because StartEtcd has waited.
func (s *Server) ReadyNotify() <-chan struct{} { return closed[struct{}]() }

// Cluster returns the server, which is the only member.
func (s *Server) Cluster() *Server { return s }

// ClientURLs returns where the clients connect.
func (s *Server) ClientURLs() []string { return []string{s.url} }

func closed[T any]() <-chan T {
	channel := make(chan T)
	close(channel)
	return channel
}
