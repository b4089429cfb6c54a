-- publish :group :delay :delay :priority :payload
INSERT INTO `own ``jobs``` (`kind`, `try`, `due`, `level`, `body`) VALUES (?, 1, LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), ?, ?);

-- publish with an id :id :group :delay :delay :priority :payload
INSERT INTO `own ``jobs``` (`uuid`, `kind`, `try`, `due`, `level`, `body`) VALUES (?, ?, 1, LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), ?, ?);

-- due :group :levels :levels :group :levels :group :levels :group
SELECT MIN(settle_a), MIN(CASE WHEN settle_a > 0 THEN settle_a END) FROM (SELECT settle_a FROM (SELECT 0 AS settle_a, t.`try` IS NULL AS settle_row FROM `own ``jobs``` AS t WHERE t.`kind` = ? AND (t.`due` IS NULL OR t.`due` <= NOW(6)) AND ((t.`level` IN ? OR t.`level` IS NULL) AND (t.`due` IS NULL OR t.`due` <= NOW(6)) OR t.`level` NOT IN ?) ORDER BY t.`level` DESC, t.`due`, t.`uuid` LIMIT 1000) AS l0 UNION ALL SELECT settle_a FROM (SELECT (SELECT TIMESTAMPDIFF(MICROSECOND, NOW(6), t.`due`) FROM `own ``jobs``` AS t WHERE t.`kind` = ? AND t.`level` = v.p AND t.`due` > NOW(6) ORDER BY t.`level` DESC, t.`due`, t.`uuid` LIMIT 1) AS settle_a FROM JSON_TABLE(JSON_ARRAY ?, '$[*]' COLUMNS (p BIGINT PATH '$')) AS v) AS l1 UNION ALL SELECT settle_a FROM (SELECT MIN(TIMESTAMPDIFF(MICROSECOND, NOW(6), t.`due`)) AS settle_a FROM `own ``jobs``` AS t WHERE t.`kind` = ? AND t.`level` NOT IN ? AND t.`due` > NOW(6)) AS l2 UNION ALL SELECT settle_a FROM (SELECT (SELECT TIMESTAMPDIFF(MICROSECOND, NOW(6), t.`due`) FROM `own ``jobs``` AS t WHERE t.`kind` = ? AND t.`level` IS NULL AND t.`due` > NOW(6) ORDER BY t.`due` LIMIT 1) AS settle_a) AS l3) AS a;

-- due soon :group :delay :levels :delay :levels :limit
SELECT GREATEST(0, COALESCE(TIMESTAMPDIFF(MICROSECOND, NOW(6), t.`due`), 0)) FROM `own ``jobs``` AS t WHERE t.`kind` = ? AND (t.`due` IS NULL OR t.`due` <= NOW(6) + INTERVAL ? MICROSECOND) AND ((t.`level` IN ? OR t.`level` IS NULL) AND (t.`due` IS NULL OR t.`due` <= NOW(6) + INTERVAL ? MICROSECOND) OR t.`level` NOT IN ?) ORDER BY t.`level` DESC, t.`due`, t.`uuid` LIMIT ?;

-- due in which groups :groups :delay
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_group VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$')) AS s WHERE CASE WHEN (SELECT 1 FROM `own ``jobs``` AS t WHERE t.`kind` = CONVERT(s.settle_group USING utf8mb4) COLLATE utf8mb4_bin AND s.settle_n > 0 LIMIT 100, 1) IS NOT NULL THEN TRUE ELSE (SELECT 1 FROM `own ``jobs``` AS t WHERE t.`kind` = CONVERT(s.settle_group USING utf8mb4) COLLATE utf8mb4_bin AND s.settle_n > 0 AND (t.`due` IS NULL OR t.`due` <= NOW(6) + INTERVAL ? MICROSECOND) LIMIT 1) IS NOT NULL END;

-- candidates :group :levels :levels :held :scan :scan :limit
SELECT r.settle_a, r.settle_b FROM (SELECT q.settle_a, q.settle_b FROM (SELECT c.*, ROW_NUMBER() OVER (PARTITION BY settle_b ORDER BY settle_by0 DESC, settle_by1, settle_by2) AS settle_first FROM (SELECT t.`uuid` AS settle_a, CONCAT('settle:', SHA2(CONCAT(CAST(DATABASE() AS BINARY), '/key/', CONCAT(COALESCE(CAST('jobs-' AS BINARY), ''), COALESCE(CAST(t.`uuid` AS BINARY), ''))), 224)) AS settle_b, t.`try` IS NULL AS settle_row, t.`level` AS settle_by0, t.`due` AS settle_by1, t.`uuid` AS settle_by2 FROM `own ``jobs``` AS t WHERE t.`kind` = ? AND (t.`due` IS NULL OR t.`due` <= NOW(6)) AND ((t.`level` IN ? OR t.`level` IS NULL) AND (t.`due` IS NULL OR t.`due` <= NOW(6)) OR t.`level` NOT IN ?) AND (CONCAT('settle:', SHA2(CONCAT(CAST(DATABASE() AS BINARY), '/key/', CONCAT(COALESCE(CAST('jobs-' AS BINARY), ''), COALESCE(CAST(t.`uuid` AS BINARY), ''))), 224)) IN ?) IS NOT TRUE ORDER BY t.`level` DESC, t.`due`, t.`uuid` LIMIT ?) AS c) AS q WHERE q.settle_first = 1 ORDER BY settle_by0 DESC, settle_by1, settle_by2 LIMIT ?) AS r WHERE GET_LOCK(r.settle_b, 0) = 1 LIMIT ?;

-- take :ids :group :ids :group
SET @settle_utc = UTC_TIMESTAMP(6), @settle_now = NOW(6);
UPDATE `own ``jobs``` AS t SET t.`try` = LEAST(GREATEST(COALESCE(t.`try`, 1), 1), 254) + 1 WHERE t.`uuid` IN ? AND t.`kind` = ? AND (t.`due` IS NULL OR t.`due` <= @settle_now);
SELECT t.`uuid`, t.`body`, CAST(LEAST(GREATEST(COALESCE(t.`try`, 1), 1), 2147483647) AS SIGNED), COALESCE(CAST(UNIX_TIMESTAMP(t.`due`) * 1000000 AS SIGNED), -9223372036854775808), CAST(t.`level` AS SIGNED) FROM `own ``jobs``` AS t WHERE t.`uuid` IN ? AND t.`kind` = ? AND (t.`due` IS NULL OR t.`due` <= @settle_now);

-- unlock :lock
SELECT RELEASE_LOCK(?);

-- ack :id :attempt
DELETE FROM `own ``jobs``` WHERE `uuid` = ? AND (`try` = ?) IS TRUE;

-- ack many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt) IS TRUE FOR UPDATE /*!80000 OF t */;
DELETE t FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt) IS TRUE;

-- drop :id :attempt
DELETE FROM `own ``jobs``` WHERE `uuid` = ? AND (`try` = ?) IS TRUE;

-- drop many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt) IS TRUE FOR UPDATE /*!80000 OF t */;
DELETE t FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt) IS TRUE;

-- retry :cause :id :attempt
UPDATE `own ``jobs``` SET `why` = ? WHERE `uuid` = ? AND (`try` = ?) IS TRUE;

-- retry many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt) IS TRUE SET `why` = s.settle_cause;

-- retryafter :delay :delay :cause :id :attempt
UPDATE `own ``jobs``` SET `due` = LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), `why` = ? WHERE `uuid` = ? AND (`try` = ?) IS TRUE;

-- retryafter many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt) IS TRUE SET `due` = LEAST(((NOW(6) + INTERVAL (s.settle_delay + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (s.settle_delay + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), `why` = s.settle_cause;

-- deadletter :dead :cause :id :attempt
UPDATE `own ``jobs``` SET `kind` = ?, `due` = NOW(6), `why` = ? WHERE `uuid` = ? AND (`try` = ?) IS TRUE;

-- deadletter many :rows :rows :dead
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt) IS TRUE SET `kind` = ?, `due` = NOW(6), `why` = s.settle_cause;

-- release :attempt :id :attempt
UPDATE `own ``jobs``` SET `try` = ? - 1 WHERE `uuid` = ? AND (`try` = ?) IS TRUE;

-- release many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt) IS TRUE SET `try` = s.settle_attempt - 1;

-- snooze :delay :delay :attempt :id :attempt
UPDATE `own ``jobs``` SET `due` = LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), `try` = ? - 1 WHERE `uuid` = ? AND (`try` = ?) IS TRUE;

-- snooze many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt) IS TRUE SET `due` = LEAST(((NOW(6) + INTERVAL (s.settle_delay + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (s.settle_delay + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), `try` = s.settle_attempt - 1;

-- defer :delay :delay :attempt :id :attempt
UPDATE `own ``jobs``` SET `due` = LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), `try` = ? - 1 WHERE `uuid` = ? AND (`try` = ?) IS TRUE;

-- defer many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt) IS TRUE SET `due` = LEAST(((NOW(6) + INTERVAL (s.settle_delay + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (s.settle_delay + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), `try` = s.settle_attempt - 1;

-- put off :delay :delay :attempt :id :attempt
UPDATE `own ``jobs``` SET `due` = LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), `try` = ? - 1 WHERE `uuid` = ? AND (`try` = ?) IS TRUE;

-- put off :delay :delay :id :attempt
UPDATE `own ``jobs``` SET `due` = LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))) WHERE `uuid` = ? AND (`try` = ?) IS TRUE;

-- set aside :delay :delay :id
UPDATE `own ``jobs``` SET `due` = LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))) WHERE `uuid` = ?;

-- committed :transaction
SELECT CASE WHEN EXISTS (SELECT 1 FROM information_schema.PROCESSLIST WHERE ID = ?) THEN NULL ELSE 2 END;

