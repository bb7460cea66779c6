package main

import (
	"errors"

	"github.com/gomodule/redigo/redis"
)

type redigo struct{ *redis.Pool }

func openRedigo(kind, feature string, urls []string) (client, error) {
	if kind != "plain" || feature != "none" {
		return nil, errNotOffered
	}
	return redigo{&redis.Pool{MaxIdle: 4, Dial: func() (redis.Conn, error) { return redis.DialURL(urls[0]) }}}, nil
}

func (c redigo) do(command string, arguments ...any) (any, error) {
	connection := c.Get()
	defer connection.Close()
	return connection.Do(command, arguments...)
}

func (c redigo) set(key, value string) error {
	_, err := c.do("SET", key, value)
	return err
}

func (c redigo) get(key string) (string, error) {
	value, err := redis.String(c.do("GET", key))
	if errors.Is(err, redis.ErrNil) {
		return missing, nil
	}
	return value, err
}

func (c redigo) transaction(first, second string) ([]int64, error) {
	connection := c.Get()
	defer connection.Close()
	err := errors.Join(connection.Send("MULTI"), connection.Send("INCR", first), connection.Send("INCR", second))
	if err != nil {
		return nil, err
	}
	return redis.Int64s(connection.Do("EXEC"))
}

func (c redigo) info() (string, error) {
	return serverVersion(redis.String(c.do("INFO", "everything")))
}

func (c redigo) close() { _ = c.Close() }
